// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/tpmsim"
)

const bridge = "omen0"

// numbers of the machines: the end of the address, and the TPM's.
var numbers = map[string]int{"bao": 2, "web3": 3, "web4": 4, "web5": 5, "web6": 6, "web7": 7, "node1": 11, "node2": 12, "node3": 13}

func address(machine string) string { return fmt.Sprintf("10.99.0.%d", numbers[machine]) }

// machine is a Debian of its own, with a systemd, an address, a TPM, and an nginx that has no
// certificate yet.
type machine struct {
	t    *testing.T
	name string
	tpm  *tpmsim.TPM
	*nspawn.Fixture
}

const site = `server {
  listen 443 ssl;
  ssl_certificate     /etc/nginx/omen/nginx.pem;
  ssl_certificate_key /etc/nginx/omen/nginx.pem;
}
`

// newMachine lays a machine, which does not run yet. It has the files at these paths, and the
// packages in root's home.
func newMachine(t *testing.T, tools testnet.Tools, name string, binds ...string) *machine {
	t.Helper()
	return newMachineOf(t, tools, "debian-web.tar", name, binds...)
}

// newMachineOf is newMachine with another archive, see nspawn.Container.
func newMachineOf(t *testing.T, tools testnet.Tools, archive, name string, binds ...string) *machine {
	t.Helper()
	tpm, err := tpmsim.DeviceState(t, numbers[name]).Start(tpmsim.Options{})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, tpm.Stop()) })
	m := &machine{t, name, tpm, nspawn.NewFixture(t.Context(), t, tools.Module, &nspawn.Container{
		Archive: archive, Bridge: bridge, Name: name, Writable: []string{nspawn.TPMBind(tpm)},
		Binds: append(binds, filepath.Join(tools.Module, "dist/out")+":/root/packages"),
	})}
	hosts := "127.0.0.1 localhost\n"
	for other := range numbers {
		hosts += fmt.Sprintf("%s %s.example.test %s\n", address(other), other, other)
	}
	m.WriteFile("/etc/hosts", hosts)
	m.WriteFile("/etc/hostname", name+"\n")
	m.WriteFile("/etc/omen-agent/agent.toml", "[tpm]\ndevice = \""+nspawn.TPMDevice(tpm)+"\"\n")
	m.WriteFile("/etc/nginx/conf.d/site.conf", site)
	m.WriteFile("/root/.profile", "")
	return m
}

// secret writes a file that root alone reads.
func (m *machine) secret(path, text string) {
	m.t.Helper()
	m.WriteFile(path, text)
	must.OK(m.t, os.Chmod(filepath.Join(m.Root(), path), 0o600))
	must.OK(m.t, os.Chmod(filepath.Dir(filepath.Join(m.Root(), path)), 0o700))
}

func (m *machine) boot() {
	m.t.Helper()
	must.OK(m.t, m.Boot(context.WithoutCancel(m.t.Context())))
	m.types("ip link set lo up && ip link set host0 up && ip address replace " + address(m.name) + "/24 dev host0")
}

// types is what a shell says of a line that root types, which has to succeed. A line that meets
// the daemon at work is typed again, as the hint says.
func (m *machine) types(line string) string {
	m.t.Helper()
	for until := time.Now().Add(3 * time.Minute); ; time.Sleep(time.Second) { // polls for the lock
		said, err := m.Run(m.t.Context(), "bash", "-c", ". /root/.profile; cd; "+line)
		if err == nil {
			return strings.TrimSpace(string(said))
		}
		if !strings.Contains(string(said), "another omen-agent is installing") || time.Now().After(until) {
			m.t.Fatalf("%s# %s: %v\n%s", m.name, line, err, said)
		}
	}
}

// answersYes is types for a line that may ask once, at a terminal.
func (m *machine) answersYes(line string) string {
	m.t.Helper()
	said := m.types("echo y | script -qec " + termsafe.Quote(line) + " /dev/null")
	return strings.NewReplacer("\r", "", "[y/N] ", "[y/N] y\n").Replace(said) // it was typed ahead
}

// running is a line that was typed, and has not come to its end.
type running struct {
	m       *machine
	command *exec.Cmd
	shown   *bufio.Reader
}

func (m *machine) begins(line string) *running {
	m.t.Helper()
	r := &running{m: m, command: m.Enter(m.t.Context(), "bash", "-c", line)}
	out, err := r.command.StdoutPipe()
	must.OK(m.t, err)
	r.command.Stderr = m.t.Output()
	r.shown = bufio.NewReader(out)
	must.OK(m.t, r.command.Start())
	return r
}

func (r *running) firstLine() string {
	r.m.t.Helper()
	line, err := r.shown.ReadString('\n')
	must.OK(r.m.t, err)
	return strings.TrimSpace(line)
}

func (r *running) ends() {
	r.m.t.Helper()
	rest, err := io.ReadAll(r.shown)
	if err := errors.Join(err, r.command.Wait()); err != nil {
		r.m.t.Fatalf("%v\n%s", err, rest)
	}
}

// layBridge lays the wire between the machines of a test.
func layBridge(t *testing.T) {
	t.Helper()
	for _, line := range []string{"link add " + bridge + " type bridge", "address add 10.99.0.1/24 dev " + bridge, "link set " + bridge + " up"} {
		if said, err := exec.Command("ip", strings.Fields(line)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v\n%s", line, err, said)
		}
	}
	t.Cleanup(func() { must.OK(t, exec.Command("ip", "link", "del", bridge).Run()) })
}
