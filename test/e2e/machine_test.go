// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"path"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A machine is a host of one test with one service of Keylime on it.
type machine struct {
	*testnet.Host
	lab          *lab
	names        testnet.HostNames
	certificates []testnet.Certificate
	service      string // verifier or agent: the certificate's name
	address      string // where the service serves it
}

// add makes a host with a TPM and names of its own, enrolled, with Keylime's files
// for one service. Nothing of Keylime runs.
func (l *lab) add(ctx context.Context, t *testing.T, name string, service testnet.Component) *machine {
	t.Helper()
	address := fmt.Sprintf("10.10.2.%d", 100+l.hosts.Add(1))
	h := must.Get(l.World.AddHost(ctx, name, address))(t)
	own := name + ".keylime." + testnet.Domain
	m := &machine{
		Host: h, lab: l, service: string(service),
		names: testnet.HostNames{Host: name, Server: []string{own}, Client: []string{own}, Address: []string{address}},
	}
	switch service {
	case testnet.Verifier:
		m.address, m.certificates = address+":8881", verifierCertificates(own, address)
	case testnet.Tenant:
		m.certificates = testnet.SpireCertificates()[3:]
		m.certificates[0].CommonName = own
	default:
		m.address, m.certificates = address+":9002", agentCertificates(own, address)
	}
	must.OK(t, l.World.InstallKeylime(ctx, h, service))
	must.OK(t, h.WriteAgentConfig(m.certificates))
	must.OK(t, l.World.Bao.AllowNames(ctx, m.names))
	m.enrol(ctx, t)
	return m
}

func (m *machine) enrol(ctx context.Context, t *testing.T) {
	t.Helper()
	id := must.Get(m.Identify(ctx))(t)
	id.Unmeasured = "" // zeros, until a test measures something
	must.OK(t, m.lab.World.Bao.Enrol(ctx, m.Name, id))
}

func verifierCertificates(name, address string) []testnet.Certificate {
	list := testnet.SpireCertificates()[:2]
	list[0].CommonName, list[1].CommonName = name, name
	list[0].IP = []string{address, "127.0.0.1"}
	list[0].Service.Probe = address + ":8881"
	return list
}

func agentCertificates(name, address string) []testnet.Certificate {
	c := testnet.AgentCertificate(address)
	c.CommonName = name
	return []testnet.Certificate{c}
}

// renew runs omen-agent renew and wants this exit code.
func renew(ctx context.Context, t *testing.T, h *testnet.Host, code int) testnet.Result {
	t.Helper()
	return must.Get(scenarios.Renew(ctx, h, code))(t)
}

// agent runs omen-agent with these arguments.
func agent(ctx context.Context, t *testing.T, h *testnet.Host, args ...string) testnet.Result {
	t.Helper()
	return must.Get(h.RunAgent(ctx, append([]string{"--config", testnet.AgentConfig}, args...)...))(t)
}

// served is the certificate on the wire, its chain checked.
func (m *machine) served(ctx context.Context, t *testing.T) *x509.Certificate {
	t.Helper()
	return must.Get(m.lab.World.Served(ctx, m.address))(t)
}

// wantServed wants the installed certificate on the wire.
func (m *machine) wantServed(ctx context.Context, t *testing.T) {
	t.Helper()
	m.wantLeaf(ctx, t, must.Get(m.Installed(m.service))(t))
}

// wantLeaf wants this very certificate on the wire.
func (m *machine) wantLeaf(ctx context.Context, t *testing.T, leaf *x509.Certificate) {
	t.Helper()
	if now := m.served(ctx, t); !now.Equal(leaf) {
		t.Errorf("%s serves %x, not %x", m.address, now.SerialNumber, leaf.SerialNumber)
	}
}

// changeConfig replaces a text in agent.toml until the test ends.
func (m *machine) changeConfig(t *testing.T, old, changed string) {
	t.Helper()
	text := m.AgentTOML(m.certificates)
	bent := strings.ReplaceAll(text, old, changed)
	if bent == text {
		t.Fatalf("agent.toml does not hold %q:\n%s", old, text)
	}
	m.replaceFile(t, testnet.AgentConfig, []byte(bent))
}

// replaceFile gives a file another content, or makes it, until the test ends.
func (m *machine) replaceFile(t *testing.T, name string, content []byte) {
	t.Helper()
	if !m.Exists(name) {
		must.OK(t, m.WriteFile(name, content, 0o644))
		t.Cleanup(func() { must.Get(m.Must(context.Background(), "rm", name))(t) })
		return
	}
	info := must.Get(m.Stat(name))(t)
	owner := info.Sys().(*syscall.Stat_t)
	old := must.Get(m.ReadFile(name))(t)
	write := func(text []byte) {
		must.OK(t, m.WriteFileAs(name, text, info.Mode(), int(owner.Uid), int(owner.Gid)))
	}
	write(content)
	t.Cleanup(func() { write(old) })
}

// listing is what stands below paths of a host: mode, owner and content of each.
type listing map[string]string

// installed lists all that an installation may touch. The agent's own record is
// named only: it says when the last attempt was.
func installed(t *testing.T, h *testnet.Host) listing {
	t.Helper()
	all := listing{}
	for _, root := range []string{"/etc/keylime", "/etc/ssl/omen", "/etc/omen-agent", "/var/lib/omen-agent", "/run/omen-agent"} {
		all.walk(t, h, root)
	}
	return all
}

func (l listing) walk(t *testing.T, h *testnet.Host, name string) {
	t.Helper()
	info, err := h.Lstat(name)
	if err != nil || name == "/run/omen-agent/.unsaved-failure.json" { // only a record of the last attempt
		return
	}
	owner := info.Sys().(*syscall.Stat_t)
	line := fmt.Sprintf("%v %d:%d", info.Mode(), owner.Uid, owner.Gid)
	switch {
	case info.IsDir():
		for _, entry := range must.Get(h.ReadDir(name))(t) {
			l.walk(t, h, path.Join(name, entry.Name()))
		}
	case info.Mode().Type() != 0:
		line += " -> " + must.Get(h.Readlink(name))(t)
	case !strings.HasPrefix(name, "/var/lib/omen-agent/state/"):
		line += fmt.Sprintf(" %x", sha256.Sum256(must.Get(h.ReadFile(name))(t)))
	}
	l[name] = line
}

// wantSame wants a listing not to have changed.
func wantSame(t *testing.T, before, after listing) {
	t.Helper()
	if diff := cmp.Diff(before, after); diff != "" {
		t.Errorf("changed on disk (- before, + after):\n%s", diff)
	}
}

// current is the set in use, where sets are kept.
const current = "/var/lib/omen-agent/keylime/current"

// generation is the number of the set that is current.
func generation(t *testing.T, h *testnet.Host) string {
	t.Helper()
	return must.Get(h.Readlink(current))(t)
}
