// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// A Node is one OpenBao server of a cluster. It is not safe for concurrent use.
type Node struct {
	Name    string // for example "node1"
	Address string // https://127.0.0.1:port

	cluster       *Cluster
	dir           string
	port          int // API port; cluster traffic uses port+1
	isFirst       bool
	pluginStanzas []string // "plugin" blocks of the configuration file
	cmd           *exec.Cmd
	exited        chan struct{} // closed when cmd has exited
	pluginProcs   pluginTracker
}

func newNode(c *Cluster, index, port int) *Node {
	name := fmt.Sprintf("node%d", index+1)
	dir := filepath.Join(c.dir, name)
	return &Node{
		Name: name, Address: fmt.Sprintf("https://127.0.0.1:%d", port),
		cluster: c, dir: dir, port: port, isFirst: index == 0,
		pluginProcs: pluginTracker{dir: filepath.Join(dir, "plugins")},
	}
}

// createFiles creates the node's directories, TLS certificate, plugin binaries and configuration.
func (n *Node) createFiles() error {
	for _, dir := range []string{"", "data", "plugins", "tmp"} {
		if err := os.MkdirAll(filepath.Join(n.dir, dir), 0o700); err != nil {
			return err
		}
	}
	certificate, key, err := n.cluster.ca.IssueServerCert("127.0.0.1", nil, []net.IP{net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(n.dir, "tls.crt"), certificate, 0o600); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(n.dir, "tls.key"), key, 0o600); err != nil {
		return err
	}
	for _, p := range n.cluster.config.Plugins {
		if err := n.DeclarePlugin(p); err != nil {
			return err
		}
	}
	return n.writeConfig()
}

// Start starts the server and waits until it serves requests, as the leader or as a standby.
func (n *Node) Start(ctx context.Context) error {
	if n.Running() {
		return fmt.Errorf("start %s: already running", n.Name)
	}
	logFile, err := os.OpenFile(n.LogFile(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = logFile.Close() }()
	cmd := exec.Command(n.cluster.config.BaoPath, "server", "-config=node.hcl")
	// All nodes configure the same audit file path, which is relative to the working directory.
	cmd.Dir = n.dir
	cmd.Env = []string{"HOME=" + n.dir, "TMPDIR=" + filepath.Join(n.dir, "tmp"), "PATH=" + os.Getenv("PATH"), "LANG=C.UTF-8"}
	cmd.Stdout = logFile
	cmd.Stderr = logFile
	// A separate process group shields the server from the terminal's signals. Pdeathsig stops the
	// server if this process dies.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	started, exited := make(chan error), make(chan struct{})
	go runOnLockedThread(cmd, started, exited)
	if err := <-started; err != nil {
		return fmt.Errorf("start %s: %w", n.Name, err)
	}
	n.cmd = cmd
	n.exited = exited
	return n.waitUntilReady(ctx)
}

// runOnLockedThread starts cmd and stays on the same OS thread until cmd exits. This is needed
// because the kernel sends Pdeathsig as soon as the starting thread exits. An unlocked thread could
// be reused by code that reads files as another user, and that code terminates its thread.
func runOnLockedThread(cmd *exec.Cmd, started chan<- error, exited chan<- struct{}) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer close(exited)
	err := cmd.Start()
	started <- err
	if err == nil {
		_ = cmd.Wait()
	}
}

// Running reports whether the server process is running.
func (n *Node) Running() bool {
	if n.cmd == nil {
		return false
	}
	select {
	case <-n.exited:
		return false
	default:
		return true
	}
}

func (n *Node) waitUntilReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, wait.StartTimeout)
	defer cancel()
	err := wait.Poll(ctx, func(ctx context.Context) error {
		if !n.Running() {
			return wait.ErrExited
		}
		return n.checkReady(ctx)
	})
	if err == nil {
		return nil
	}
	text, _ := os.ReadFile(n.LogFile())
	return fmt.Errorf("%s: %w; its log ends:\n%s", n.Name, err, lastLines(string(text), 20))
}

// checkReady returns nil if the server is unsealed and either is the leader or can forward requests
// to the leader. To test forwarding, it sends an unknown token, which OpenBao has to look up on the
// leader.
func (n *Node) checkReady(ctx context.Context) error {
	status, err := n.health(ctx)
	if err != nil {
		return err
	}
	if status != http.StatusOK && status != http.StatusTooManyRequests {
		return fmt.Errorf("sys/health returned %d", status)
	}
	status, _, err = n.get(ctx, "/v1/auth/token/lookup-self", "s.unknown")
	if err == nil && status != http.StatusForbidden {
		err = fmt.Errorf("an unknown token got status %d", status)
	}
	return err
}

// Stop sends SIGTERM, which makes the server hand over its leadership, and waits for the server to
// exit. It then kills any remaining plugin processes.
func (n *Node) Stop() error {
	if !n.Running() {
		return nil
	}
	if err := n.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s: %w", n.Name, err)
	}
	select {
	case <-n.exited:
		return n.pluginProcs.killAll()
	case <-time.After(20 * time.Second):
		cleanupErr := n.Kill()
		return errors.Join(fmt.Errorf("stop %s: it did not exit", n.Name), cleanupErr)
	}
}

// Kill sends SIGKILL to the server, and then to its plugins, which would otherwise outlive it.
func (n *Node) Kill() error {
	if n.Running() {
		if err := n.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return fmt.Errorf("kill %s: %w", n.Name, err)
		}
		<-n.exited
	}
	return n.pluginProcs.killAll()
}

// ListenerCertificate returns the node's TLS certificate and key, for a proxy in front of the node.
func (n *Node) ListenerCertificate() (tls.Certificate, error) {
	return tls.LoadX509KeyPair(filepath.Join(n.dir, "tls.crt"), filepath.Join(n.dir, "tls.key"))
}

// LogFile returns the path of the file that receives the output of the server and its plugins.
func (n *Node) LogFile() string { return filepath.Join(n.dir, "log") }

// StorageDir returns the directory in which the node stores its data.
func (n *Node) StorageDir() string { return filepath.Join(n.dir, "data") }

func lastLines(text string, count int) string {
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-count):], "\n")
}
