// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/tpmsim"
)

const bridgeName = "omen0"

// hostNumbers maps each host to the last byte of its IP address. The number also selects the state
// of the host's software TPM.
var hostNumbers = map[string]int{"bao": 2, "web3": 3, "web4": 4, "web5": 5, "web6": 6, "web7": 7, "bao2": 8, "bao3": 9, "keylime": 10, "node1": 11, "node2": 12, "node3": 13}

func hostAddress(name string) string { return fmt.Sprintf("10.99.0.%d", hostNumbers[name]) }

// A debianHost is a Debian container with systemd, an IP address, a software TPM, and an nginx that
// has no certificate yet.
type debianHost struct {
	t    *testing.T
	name string
	tpm  *tpmsim.TPM
	*nspawn.Fixture
	// sshArgs is set instead of tpm and Fixture if the host is a virtual machine.
	sshArgs []string
	// unsealKey is set if the host runs OpenBao.
	unsealKey string
}

// Command returns a command that runs on the host as root.
func (h *debianHost) Command(ctx context.Context, args ...string) *exec.Cmd {
	if h.sshArgs == nil {
		return h.Fixture.Command(ctx, args...)
	}
	sshArgs := slices.Clone(h.sshArgs)
	for _, arg := range args {
		sshArgs = append(sshArgs, "'"+strings.ReplaceAll(arg, "'", `'\''`)+"'")
	}
	return exec.CommandContext(ctx, "ssh", sshArgs...)
}

// Run runs a command on the host and returns its combined output.
func (h *debianHost) Run(ctx context.Context, args ...string) ([]byte, error) {
	return h.Command(ctx, args...).CombinedOutput()
}

const nginxSiteConfig = `server {
  listen 443 ssl;
  ssl_certificate     /etc/nginx/omen/nginx.pem;
  ssl_certificate_key /etc/nginx/omen/nginx.pem;
}
`

// newHost prepares a host but does not boot it. binds are mounted read-only into the container, and
// the built packages are in /root/packages.
func newHost(t *testing.T, tools testnet.Tools, name string, binds ...string) *debianHost {
	t.Helper()
	return newHostFromImage(t, tools, "debian-web.tar", name, binds...)
}

// newHostFromImage is like newHost, with the given root file system archive. See nspawn.Container.
func newHostFromImage(t *testing.T, tools testnet.Tools, archive, name string, binds ...string) *debianHost {
	t.Helper()
	tpm, err := tpmsim.DeviceState(t, hostNumbers[name]).Start(tpmsim.Options{})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, tpm.Stop()) })
	h := &debianHost{t: t, name: name, tpm: tpm, Fixture: nspawn.NewFixture(t.Context(), t, tools.Module, &nspawn.Container{
		Archive: archive, Bridge: bridgeName, Name: name, WritableBinds: []string{nspawn.TPMBind(tpm)},
		ReadOnlyBinds: append(binds, filepath.Join(tools.Module, "dist/out")+":/root/packages"),
	})}
	hosts := "127.0.0.1 localhost\n"
	for peer := range hostNumbers {
		hosts += fmt.Sprintf("%s %s.example.test %s\n", hostAddress(peer), peer, peer)
	}
	h.WriteFile("/etc/hosts", hosts)
	h.WriteFile("/etc/hostname", name+"\n")
	h.WriteFile("/etc/omen-agent/agent.toml", "[tpm]\ndevice = \""+nspawn.TPMDevice(tpm)+"\"\n")
	h.WriteFile("/etc/nginx/conf.d/site.conf", nginxSiteConfig)
	h.WriteFile("/root/.profile", "")
	return h
}

// replaceTPM gives a host another TPM for its next boot.
func (h *debianHost) replaceTPM(state *tpmsim.State) {
	h.t.Helper()
	tpm := must.Get(state.Start(tpmsim.Options{}))(h.t)
	h.t.Cleanup(func() {
		// This runs before the container's own cleanup, and a TPM cannot stop while a program is connected to it.
		if !h.t.Failed() { // otherwise the host's journal is still needed
			must.OK(h.t, h.PowerOff())
		}
		must.OK(h.t, tpm.Stop())
	})
	h.tpm = tpm
	h.WritableBinds = []string{nspawn.TPMBind(tpm)}
}

// writePrivateFile writes a file that only root can read.
func (h *debianHost) writePrivateFile(path, text string) {
	h.t.Helper()
	h.WriteFile(path, text)
	must.OK(h.t, os.Chmod(filepath.Join(h.RootDir(), path), 0o600))
	must.OK(h.t, os.Chmod(filepath.Dir(filepath.Join(h.RootDir(), path)), 0o700))
}

func (h *debianHost) boot() {
	h.t.Helper()
	must.OK(h.t, h.Boot(context.WithoutCancel(h.t.Context())))
	h.mustRun("ip link set lo up && ip link set host0 up && ip address replace " + hostAddress(h.name) + "/24 dev host0")
}

// mustRun runs a shell command as root and returns its trimmed output. It fails the test if the
// command fails. If the daemon holds the installation lock, mustRun retries the command, as the
// hint tells operators to do.
func (h *debianHost) mustRun(command string) string {
	h.t.Helper()
	for deadline := time.Now().Add(3 * time.Minute); ; time.Sleep(time.Second) { // poll until the installation lock is free
		output, err := h.Run(h.t.Context(), "bash", "-c", ". /root/.profile; cd; "+command)
		if err == nil {
			return strings.TrimSpace(string(output))
		}
		if !strings.Contains(string(output), "another omen-agent is installing") || time.Now().After(deadline) {
			h.t.Fatalf("%s# %s: %v\n%s", h.name, command, err, output)
		}
	}
}

// runWithConfirmation is like mustRun, but runs the command in a terminal and answers its prompt
// with y.
func (h *debianHost) runWithConfirmation(command string) string {
	h.t.Helper()
	output := h.mustRun("echo y | script -qec " + termsafe.Quote("stty cols 500; "+command) + " /dev/null")
	// The y was sent before the prompt appeared, so insert it where a user would see it.
	return strings.NewReplacer("\r", "", "[y/N] ", "[y/N] y\n").Replace(output)
}

// createBridge creates the network bridge that connects the hosts of a test.
func createBridge(t *testing.T) {
	t.Helper()
	for _, command := range []string{"link add " + bridgeName + " type bridge", "address add 10.99.0.1/24 dev " + bridgeName, "link set " + bridgeName + " up"} {
		if output, err := exec.Command("ip", strings.Fields(command)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v\n%s", command, err, output)
		}
	}
	t.Cleanup(func() { must.OK(t, exec.Command("ip", "link", "del", bridgeName).Run()) })
}
