// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestNamesFromPKIRole: agent.toml names a program and no name. The certificate has what
// stands in the host's PKI role, follows it, and stays as it is where the last name went;
// nothing of it keeps another program's certificate from being renewed.
func TestNamesFromPKIRole(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	m := l.add(ctx, t, "named", testnet.Agent)
	head, _, _ := strings.Cut(m.AgentTOML(nil), "[keylime]")
	for _, word := range []string{"nginx", "haproxy"} {
		head += fmt.Sprintf("\n[[certificate]]\nname = %q\nprofile = %q\nkey = \"file\"\n[certificate.service]\naction = \"none\"\n", word, word)
	}
	must.OK(t, m.WriteFile(testnet.AgentConfig, []byte(head), 0o644))
	allow := func(nginx testnet.ProgramRole) {
		t.Helper()
		nginx.Name = "nginx"
		must.OK(t, l.World.Bao.AllowPrograms(ctx, m.Name, nginx, testnet.ProgramRole{Name: "haproxy", DNS: []string{"proxy.test"}}))
	}

	t.Log("names and addresses are the role's, the first but localhost is the common name")
	allow(testnet.ProgramRole{DNS: []string{"localhost", "web.test", "www.test"}, Address: []string{"10.0.0.3", "fd00::3"}})
	renew(ctx, t, m.Host, 0)
	m.wantNames(t, "nginx", "web.test", []string{"web.test", "localhost", "www.test"}, "10.0.0.3", "fd00::3")
	m.wantNames(t, "haproxy", "proxy.test", []string{"proxy.test"})
	if said := agent(ctx, t, m.Host, "doctor", "--check", "pki-role,pki-names,certificate-names"); said.Code != 0 {
		t.Errorf("doctor says:\n%s%s", said.Stdout, said.Stderr)
	}

	t.Log("another list is the next certificate's")
	allow(testnet.ProgramRole{DNS: []string{"new.test", "web.test"}})
	renew(ctx, t, m.Host, 0)
	m.wantNames(t, "nginx", "new.test", []string{"new.test", "web.test"})

	for what, row := range map[string]struct {
		role testnet.ProgramRole
		says []string
	}{
		"no name":       {testnet.ProgramRole{DNS: []string{"localhost"}}, []string{"it lists only localhost", "allowed_domains"}},
		"a wildcard":    {testnet.ProgramRole{DNS: []string{"*.test"}}, []string{"no wildcard", "allowed_domains"}},
		"a range":       {testnet.ProgramRole{DNS: []string{"web.test"}, Address: []string{"10.0.0.0/8"}}, []string{"is not one address"}},
		"no permission": {testnet.ProgramRole{DNS: []string{"web.test"}, Unread: true}, []string{`path "pki_int/roles/named.nginx" { capabilities = ["read"] }`}},
		"withdrawn":     {testnet.ProgramRole{Withdraw: true}, []string{"omen-host-<host>"}},
	} {
		t.Log("nothing to ask for: " + what)
		allow(row.role)
		before, other := m.leaf(t, "nginx"), m.leaf(t, "haproxy")
		said := renew(ctx, t, m.Host, 6)
		for _, words := range append(row.says, "gives no names for the certificate") {
			if !strings.Contains(said.Stderr, words) {
				t.Errorf("%s: no %q in:\n%s", what, words, said.Stderr)
			}
		}
		if !m.leaf(t, "nginx").Equal(before) || m.leaf(t, "haproxy").Equal(other) {
			t.Errorf("%s: nginx has another certificate, or haproxy has not", what)
		}
		if status := agent(ctx, t, m.Host, "status"); !strings.Contains(strings.Join(strings.Fields(status.Stdout), " "), "certificate nginx is not renewed") {
			t.Errorf("%s: status says:\n%s", what, status.Stdout)
		}
	}
	allow(testnet.ProgramRole{DNS: []string{"web.test"}})
	renew(ctx, t, m.Host, 0)
	if status := agent(ctx, t, m.Host, "status"); strings.Contains(status.Stdout, "not renewed") {
		t.Errorf("status says:\n%s", status.Stdout)
	}
}

// leaf is what is installed for a program by a word.
func (m *machine) leaf(t *testing.T, word string) *x509.Certificate {
	t.Helper()
	block, _ := pem.Decode(must.Get(m.ReadFile("/etc/" + word + "/omen/" + word + ".crt"))(t))
	if block == nil {
		t.Fatalf("%s has no certificate", word)
	}
	return must.Get(x509.ParseCertificate(block.Bytes))(t)
}

func (m *machine) wantNames(t *testing.T, word, commonName string, dns []string, addresses ...string) {
	t.Helper()
	leaf := m.leaf(t, word)
	var got []string
	for _, ip := range leaf.IPAddresses {
		got = append(got, ip.String())
	}
	if leaf.Subject.CommonName != commonName || !slices.Equal(slices.Sorted(slices.Values(leaf.DNSNames)), slices.Sorted(slices.Values(dns))) || !slices.Equal(got, addresses) {
		t.Errorf("%s is for %s: %v, %v", word, leaf.Subject.CommonName, leaf.DNSNames, got)
	}
}
