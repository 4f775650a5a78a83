// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"maps"
	"path"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A testHost is a simulated host that belongs to a single test and has one Keylime component
// installed.
type testHost struct {
	*testnet.Host
	env          *testEnv
	names        testnet.HostNames
	certificates []testnet.Certificate
	service      string // Keylime component, and the name of its certificate
	address      string // host:port on which the component serves TLS
}

// addHost creates and enrols a host with its own TPM and DNS name, and installs one Keylime
// component on it. It does not start the component.
func (env *testEnv) addHost(ctx context.Context, t *testing.T, name string, service testnet.Component) *testHost {
	t.Helper()
	address := fmt.Sprintf("10.10.2.%d", 100+env.hostCount.Add(1))
	base := must.Get(env.Network.AddHost(ctx, name, address))(t)
	dnsName := name + ".keylime." + testnet.Domain
	h := &testHost{
		Host: base, env: env, service: string(service),
		names: testnet.HostNames{Host: name, Server: []string{dnsName}, Client: []string{dnsName}, Address: []string{address}},
	}
	switch service {
	case testnet.Verifier:
		h.address = address + ":8881"
		h.certificates = verifierCertificates(dnsName, address)
	case testnet.Tenant:
		h.certificates = testnet.SpireCertificates()[3:]
		h.certificates[0].CommonName = dnsName
	default:
		h.address = address + ":9002"
		h.certificates = agentCertificates(dnsName, address)
	}
	must.OK(t, env.Network.InstallKeylime(ctx, base, service))
	must.OK(t, base.WriteAgentConfig(h.certificates))
	must.OK(t, env.Network.Bao.AllowNames(ctx, h.names))
	h.enrol(ctx, t)
	return h
}

func (h *testHost) enrol(ctx context.Context, t *testing.T) {
	t.Helper()
	id := must.Get(h.ReadIdentity(ctx))(t)
	// Accept the all-zero PCRs of a TPM that has not measured anything yet.
	id.Unmeasured = ""
	must.OK(t, h.env.Network.Bao.Enrol(ctx, h.Name, id))
}

func verifierCertificates(name, address string) []testnet.Certificate {
	list := testnet.SpireCertificates()[:2]
	list[0].CommonName = name
	list[1].CommonName = name
	list[0].IP = []string{address, "127.0.0.1"}
	list[0].Service.Probe = address + ":8881"
	return list
}

func agentCertificates(name, address string) []testnet.Certificate {
	c := testnet.AgentCertificate(address)
	c.CommonName = name
	return []testnet.Certificate{c}
}

// renew runs "omen-agent renew", and fails the test unless it exits with the given code.
func renew(ctx context.Context, t *testing.T, h *testnet.Host, code int) testnet.Result {
	t.Helper()
	return must.Get(scenarios.Renew(ctx, h, code))(t)
}

// runAgent runs omen-agent with the host's agent.toml and the given arguments.
func runAgent(ctx context.Context, t *testing.T, h *testnet.Host, args ...string) testnet.Result {
	t.Helper()
	return must.Get(h.RunAgent(ctx, append([]string{"--config", testnet.AgentConfig}, args...)...))(t)
}

// servedCertificate connects to the host's service, verifies the chain, and returns the leaf
// certificate.
func (h *testHost) servedCertificate(ctx context.Context, t *testing.T) *x509.Certificate {
	t.Helper()
	return must.Get(h.env.Network.ServedCertificate(ctx, h.address))(t)
}

// checkServesInstalled checks that the host's service presents the installed certificate.
func (h *testHost) checkServesInstalled(ctx context.Context, t *testing.T) {
	t.Helper()
	h.checkServes(ctx, t, must.Get(h.InstalledCertificate(h.service))(t))
}

// checkServes checks that the host's service presents the certificate want.
func (h *testHost) checkServes(ctx context.Context, t *testing.T, want *x509.Certificate) {
	t.Helper()
	if got := h.servedCertificate(ctx, t); !got.Equal(want) {
		t.Errorf("%s serves serial %x, want %x", h.address, got.SerialNumber, want.SerialNumber)
	}
}

// changeConfig replaces old with replacement in agent.toml until the test ends.
func (h *testHost) changeConfig(t *testing.T, old, replacement string) {
	t.Helper()
	text := h.AgentTOML(h.certificates)
	modified := strings.ReplaceAll(text, old, replacement)
	if modified == text {
		t.Fatalf("agent.toml does not contain %q:\n%s", old, text)
	}
	h.replaceFile(t, testnet.AgentConfig, []byte(modified))
}

// replaceFile overwrites or creates a file, and undoes the change when the test ends.
func (h *testHost) replaceFile(t *testing.T, name string, content []byte) {
	t.Helper()
	if !h.Exists(name) {
		must.OK(t, h.WriteFile(name, content, 0o644))
		t.Cleanup(func() { must.Get(h.MustRun(context.Background(), "rm", name))(t) })
		return
	}
	info := must.Get(h.Stat(name))(t)
	owner := info.Sys().(*syscall.Stat_t)
	old := must.Get(h.ReadFile(name))(t)
	write := func(text []byte) {
		must.OK(t, h.WriteFileAs(name, text, info.Mode(), int(owner.Uid), int(owner.Gid)))
	}
	write(content)
	t.Cleanup(func() { write(old) })
}

// A fileSnapshot maps each path to its mode, its owner, and its content hash or symlink target.
type fileSnapshot map[string]string

// snapshotInstallDirs returns a snapshot of all directories that an installation may change. It
// omits the content of omen-agent's state files, which record the time of the last attempt.
func snapshotInstallDirs(t *testing.T, h *testnet.Host) fileSnapshot {
	t.Helper()
	all := fileSnapshot{}
	for _, root := range []string{"/etc/keylime", "/etc/ssl/omen", "/etc/omen-agent", "/var/lib/omen-agent", "/run/omen-agent"} {
		all.addTree(t, h, root)
	}
	return all
}

func (s fileSnapshot) addTree(t *testing.T, h *testnet.Host, name string) {
	t.Helper()
	info, err := h.Lstat(name)
	// .unsaved-failure.json only records the last attempt, so it is not part of the snapshot.
	if err != nil || name == "/run/omen-agent/.unsaved-failure.json" {
		return
	}
	owner := info.Sys().(*syscall.Stat_t)
	entry := fmt.Sprintf("%v %d:%d", info.Mode(), owner.Uid, owner.Gid)
	switch {
	case info.IsDir():
		for _, child := range must.Get(h.ReadDir(name))(t) {
			s.addTree(t, h, path.Join(name, child.Name()))
		}
	case info.Mode().Type() != 0:
		entry += " -> " + must.Get(h.Readlink(name))(t)
	case !strings.HasPrefix(name, "/var/lib/omen-agent/state/"):
		entry += fmt.Sprintf(" %x", sha256.Sum256(must.Get(h.ReadFile(name))(t)))
	}
	s[name] = entry
}

// checkUnchanged checks that two snapshots are equal, except for a host's first login key. Any login may create
// that key, and no rollback may delete it.
func checkUnchanged(t *testing.T, before, after fileSnapshot) {
	t.Helper()
	if before[loginkeyfile.Path] == "" {
		after = maps.Clone(after)
		delete(after, loginkeyfile.Path)
	}
	if diff := cmp.Diff(before, after); diff != "" {
		t.Errorf("changed on disk (- before, + after):\n%s", diff)
	}
}

// currentGenerationLink is the symlink to the current generation of the Keylime certificate set.
const currentGenerationLink = "/var/lib/omen-agent/keylime/current"

// currentGeneration returns the directory name of the current generation, such as "gen-000001".
func currentGeneration(t *testing.T, h *testnet.Host) string {
	t.Helper()
	return must.Get(h.Readlink(currentGenerationLink))(t)
}
