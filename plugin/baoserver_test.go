// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/json"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

const pluginName = "openbao-plugin-auth-tpm"

// baoServer is a real OpenBao in dev mode that runs the plugin built from this tree.
type baoServer struct {
	t    *testing.T
	root *api.Client
	anon *api.Client
}

func startBao(t *testing.T) *baoServer {
	t.Helper()
	testenv.Require(t, baotest.OpenBao())
	bao, err := baotest.FindBao()
	must.OK(t, err)
	dir := t.TempDir()
	pluginDir := filepath.Join(dir, "plugins")
	must.OK(t, os.Mkdir(pluginDir, 0o700))
	binary, err := baotest.BuildPlugin(t.Context(), pluginDir, linkedVersion)
	must.OK(t, err)
	must.OK(t, os.Rename(binary.Binary, filepath.Join(pluginDir, pluginName)))
	address := freeAddress(t)
	log, err := os.Create(filepath.Join(dir, "log"))
	must.OK(t, err)
	cmd := exec.Command(bao, "server", "-dev", "-dev-no-store-token", "-dev-root-token-id=root",
		"-dev-listen-address="+address, "-dev-plugin-dir="+pluginDir)
	cmd.Env = []string{"HOME=" + dir, "TMPDIR=" + dir, "PATH=" + os.Getenv("PATH")} // plugins create their sockets in TMPDIR
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must.OK(t, cmd.Start())
	t.Cleanup(func() { stopBao(t, cmd, log.Name()) })
	s := &baoServer{t: t, root: newBaoClient(t, address, "root"), anon: newBaoClient(t, address, "")}
	s.waitUntilReady()
	return s
}

// stopBao terminates the server and its plugins, which are in its process group.
func stopBao(t *testing.T, cmd *exec.Cmd, logPath string) {
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
	select {
	case <-exited:
	case <-time.After(time.Minute):
		t.Error("OpenBao did not exit")
	}
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // in case a plugin has outlived the server
	if text, err := os.ReadFile(logPath); err == nil && t.Failed() {
		t.Logf("OpenBao log:\n%s", text)
	}
}

func freeAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	defer func() { must.OK(t, l.Close()) }()
	return l.Addr().String()
}

func newBaoClient(t *testing.T, address, token string) *api.Client {
	t.Helper()
	config := api.DefaultConfig()
	config.Address = "http://" + address
	config.MaxRetries = 0
	c, err := api.NewClient(config)
	must.OK(t, err)
	c.SetToken(token)
	return c
}

func (s *baoServer) waitUntilReady() {
	s.t.Helper()
	wait.For(s.t, 3*time.Minute, "OpenBao to become ready", func() bool {
		h, err := s.root.Sys().Health()
		return err == nil && h.Initialized && !h.Sealed
	})
}

func (s *baoServer) write(path string, data map[string]any) *api.Secret {
	s.t.Helper()
	secret, err := s.root.Logical().Write(path, data)
	must.OK(s.t, err)
	return secret
}

func (s *baoServer) challenge(request *attest.ChallengeRequest) (c *attest.Challenge, err error) {
	s.t.Helper()
	secret, err := s.anon.Logical().Write("auth/tpm/challenge", requestData(s.t, request))
	if err != nil {
		return nil, err
	}
	b, err := json.Marshal(secret.Data)
	must.OK(s.t, err)
	c = new(attest.Challenge)
	must.OK(s.t, json.Unmarshal(b, c))
	must.OK(s.t, c.Check())
	return c, nil
}

func (s *baoServer) login(m *attest.LoginRequest) (*api.SecretAuth, error) {
	s.t.Helper()
	secret, err := s.anon.Logical().Write("auth/tpm/login", requestData(s.t, m))
	if err != nil {
		return nil, err
	}
	return secret.Auth, nil
}

// wantHTTPRefusal checks that err has the rule's HTTP status and contains nothing but the rule's
// name.
func wantHTTPRefusal(t *testing.T, err error, want attest.Rule) {
	t.Helper()
	var e *api.ResponseError
	if !errors.As(err, &e) {
		t.Fatalf("got %v, want the refusal %s", err, want)
	}
	if e.StatusCode != want.Status() || strings.TrimSuffix(strings.Join(e.Errors, "\n"), attest.BannedSuffix) != attest.RefusalPrefix+string(want) {
		t.Fatalf("got %d %q, want %d and the rule %s", e.StatusCode, e.Errors, want.Status(), want)
	}
}

// linkedVersion is the version that the tests link into the plugin binary.
const linkedVersion = "v1.2.3"
