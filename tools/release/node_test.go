// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A node is a real OpenBao server on this machine, with in-memory storage.
type node struct {
	t       *testing.T
	bao     string // path of the bao binary
	dir     string
	plugins string
	config  string
	log     string
	address string
	token   string // root token, set by start

	process *exec.Cmd
	exited  chan error
}

func newNode(t *testing.T) *node {
	t.Helper()
	bao, err := filepath.EvalSymlinks(filepath.Join(repoRoot, ".cache/bao"))
	if err != nil {
		t.Fatalf("find OpenBao: %v: run make setup", err)
	}
	program, err := filepath.Abs(bao)
	check(t, err)
	dir := t.TempDir()
	n := &node{t: t, bao: program, dir: dir, plugins: filepath.Join(dir, "plugins"), config: filepath.Join(dir, "openbao.hcl"),
		log: filepath.Join(dir, "log"), address: freeAddress(t)}
	check(t, os.Mkdir(n.plugins, 0o700))
	return n
}

func freeAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer func() { check(t, l.Close()) }()
	return l.Addr().String()
}

func (n *node) configure(text string) {
	n.t.Helper()
	check(n.t, os.WriteFile(n.config, fmt.Appendf([]byte(text), `
api_addr = "http://%[1]s"
storage "inmem" {}
listener "tcp" {
  address     = "%[1]s"
  tls_disable = true
}
`, n.address), 0o600))
}

// launch starts the server process. The server and its plugins are killed when the test finishes.
func (n *node) launch() {
	n.t.Helper()
	log, err := os.Create(n.log)
	check(n.t, err)
	n.process = exec.Command(n.bao, "server", "-config", n.config)
	// Plugins create their sockets in TMPDIR.
	n.process.Env = []string{"HOME=" + n.dir, "TMPDIR=" + n.dir, "PATH=" + os.Getenv("PATH")}
	n.process.Stdout, n.process.Stderr = log, log
	n.process.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	check(n.t, n.process.Start())
	check(n.t, log.Close())
	n.exited = make(chan error, 1)
	go func() {
		n.exited <- n.process.Wait()
		close(n.exited)
	}()
	n.t.Cleanup(n.stop)
}

func (n *node) stop() {
	group := -n.process.Process.Pid
	_ = syscall.Kill(group, syscall.SIGTERM)
	select {
	case <-n.exited:
	case <-time.After(20 * time.Second):
		n.t.Error("bao did not exit")
	}
	_ = syscall.Kill(group, syscall.SIGKILL) // kill any plugin that outlived the server
	if text, err := os.ReadFile(n.log); err == nil && n.t.Failed() {
		n.t.Logf("bao log:\n%s", text)
	}
}

// start launches the server with config added to its configuration, and initializes and unseals it.
func (n *node) start(config string) {
	n.t.Helper()
	n.configure(config)
	n.launch()
	n.waitUntil(func() bool {
		status, _ := n.call(http.MethodGet, "sys/seal-status", nil)
		return status == http.StatusOK
	})
	var initResp struct {
		Keys  []string
		Token string `json:"root_token"`
	}
	n.mustCall(http.MethodPut, "sys/init", map[string]int{"secret_shares": 1, "secret_threshold": 1}, &initResp)
	n.mustCall(http.MethodPut, "sys/unseal", map[string]string{"key": initResp.Keys[0]}, nil)
	n.token = initResp.Token
	n.waitUntil(func() bool {
		status, _ := n.call(http.MethodGet, "sys/health", nil)
		return status == http.StatusOK
	})
}

// checkStartupFails launches the server, and checks that it exits with an error and logs wantLog.
func (n *node) checkStartupFails(wantLog string) {
	n.t.Helper()
	n.launch()
	select {
	case err := <-n.exited:
		text, readErr := os.ReadFile(n.log)
		check(n.t, readErr)
		if err == nil || !strings.Contains(string(text), wantLog) {
			n.t.Errorf("bao exited with %v", err)
		}
	case <-time.After(30 * time.Second):
		n.t.Error("bao keeps running")
	}
}

func (n *node) waitUntil(ready func() bool) {
	n.t.Helper()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	deadline := time.After(60 * time.Second)
	for !ready() {
		select {
		case <-tick.C:
		case err := <-n.exited:
			n.t.Fatalf("bao exited: %v", err)
		case <-deadline:
			n.t.Fatal("bao is not ready within a minute")
		}
	}
}

// call sends one API request. It returns status 0 if the server does not respond.
func (n *node) call(method, path string, body any) (status int, respBody []byte) {
	n.t.Helper()
	text, err := json.Marshal(body)
	check(n.t, err)
	request, err := http.NewRequestWithContext(n.t.Context(), method, "http://"+n.address+"/v1/"+path, bytes.NewReader(text))
	check(n.t, err)
	request.Header.Set("X-Vault-Token", n.token)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, nil
	}
	defer response.Body.Close()
	var out bytes.Buffer
	_, err = out.ReadFrom(response.Body)
	check(n.t, err)
	return response.StatusCode, out.Bytes()
}

func (n *node) mustCall(method, path string, body, result any) {
	n.t.Helper()
	status, text := n.call(method, path, body)
	if status < 200 || status > 299 {
		n.t.Fatalf("%s %s: status %d: %s", method, path, status, text)
	}
	if result != nil {
		check(n.t, json.Unmarshal(text, result))
	}
}

// shell runs a code block with bash in dir, logged in to this node, and returns its output.
func (n *node) shell(dir, block string) string {
	n.t.Helper()
	command := exec.Command("bash", "-euo", "pipefail", "-c", block)
	command.Dir = dir
	command.Env = []string{"HOME=" + n.dir, "PATH=" + filepath.Dir(n.bao) + ":" + os.Getenv("PATH"),
		"BAO_ADDR=http://" + n.address, "BAO_TOKEN=" + n.token}
	out, err := command.CombinedOutput()
	if err != nil {
		n.t.Fatalf("%v:\n%s\n%s", err, block, out)
	}
	return string(out)
}

// checkRunningPlugin checks that the mount runs the plugin with the given version and checksum, and
// that the plugin handles requests.
func (n *node) checkRunningPlugin(version, sum string) {
	n.t.Helper()
	var mounts struct {
		Data map[string]struct {
			Type    string
			Version string `json:"running_plugin_version"`
			Sum     string `json:"running_sha256"`
		}
	}
	n.mustCall(http.MethodGet, "sys/auth", nil, &mounts)
	if m := mounts.Data["tpm/"]; m.Type != "tpm" || m.Version != version || m.Sum != sum {
		n.t.Errorf("mount %+v", m)
	}
	var config struct{ Data map[string]any }
	n.mustCall(http.MethodPost, "auth/tpm/config", map[string]any{"audiences": "https://bao.example.org:8200||auth/tpm"}, nil)
	n.mustCall(http.MethodGet, "auth/tpm/config", nil, &config)
	if fmt.Sprint(config.Data["audiences"]) != "[https://bao.example.org:8200||auth/tpm]" {
		n.t.Errorf("config %v", config.Data)
	}
}
