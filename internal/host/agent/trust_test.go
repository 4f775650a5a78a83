// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// newCA creates a CA that is signed by parent, or self-signed if parent is nil.
func newCA(t *testing.T, name string, parent *x509.Certificate, parentKey *ecdsa.PrivateKey) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	if parent == nil {
		parent = template
		parentKey = key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), parentKey)
	must.OK(t, err)
	cert, err := x509.ParseCertificate(der)
	must.OK(t, err)
	return cert, key
}

// newAgentWithCAFiles writes files to a temporary directory, and returns an agent that has loaded
// its CAs from them. The paths in c are relative to that directory.
func newAgentWithCAFiles(t *testing.T, c config.Config, files map[string][]*x509.Certificate) (*Agent, error) {
	t.Helper()
	dir := t.TempDir()
	for name, certificates := range files {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), issuer.EncodeCertificates(certificates), 0o644))
	}
	resolve := func(name string) string {
		if name == "" {
			return ""
		}
		return filepath.Join(dir, name)
	}
	c.PKI.Anchor = resolve(c.PKI.Anchor)
	c.Keylime.ClientCA = resolve(c.Keylime.ClientCA)
	c.Keylime.ServerCA = resolve(c.Keylime.ServerCA)
	for i := range c.Certificates {
		c.Certificates[i].Anchor = resolve(c.Certificates[i].Anchor)
	}
	a := newTestAgent(&c, &install.Installer{}, t.TempDir())
	return a, a.loadTrust()
}

func verifierCert(anchor string) config.Certificate {
	return config.Certificate{Name: "verifier", Profile: "keylime-verifier", Anchor: anchor}
}

func tenantCert(anchor string) config.Certificate {
	return config.Certificate{Name: "tenant", Profile: "keylime-tenant", Anchor: anchor}
}

func TestTenantOnlyHostTrustsCAsOfServers(t *testing.T) {
	root, rootKey := newCA(t, "root", nil, nil)
	intermediate, _ := newCA(t, "intermediate", root, rootKey)
	clients, _ := newCA(t, "clients", nil, nil)
	foreign, _ := newCA(t, "foreign", nil, nil)
	for mount, want := range map[string][]*x509.Certificate{config.DefaultClientPath: {root, intermediate}, "pki_shared": nil} {
		tenant := tenantCert("clients.pem")
		tenant.Path = mount
		a := must.Get(newAgentWithCAFiles(t, config.Config{
			PKI:          config.PKI{Path: "pki_int", Anchor: "root.pem"},
			Keylime:      config.Keylime{ClientCA: "clients.pem", ClientPath: config.DefaultClientPath},
			Certificates: []config.Certificate{tenant},
		}, map[string][]*x509.Certificate{"root.pem": {root}, "clients.pem": {clients}}))(t)
		r := &renewal{agent: a}
		must.OK(t, r.followRotation(t.Context(), trust.Chains{"pki_int": {foreign, intermediate, root}}))
		if got := a.installer.Trust.Servers; !bytes.Equal(got, issuer.EncodeCertificates(want)) {
			t.Errorf("with a certificate from %s, the server bundle is:\n%s", mount, got)
		}
		// A different bundle between renewals would count as a change of the CAs.
		must.OK(t, a.loadTrust())
		if got := a.installer.Trust.Servers; !bytes.Equal(got, issuer.EncodeCertificates(want)) {
			t.Errorf("with a certificate from %s, the server bundle after a reload is:\n%s", mount, got)
		}
		must.OK(t, r.followRotation(t.Context(), trust.Chains{"pki_int": nil}))
		if got := a.installer.Trust.Servers; !bytes.Equal(got, issuer.EncodeCertificates(want)) {
			t.Errorf("with a certificate from %s, the server bundle without a chain is:\n%s", mount, got)
		}
	}
}

// The warning depends on the roots in the files, not on the file names.
func TestSharedKeylimeCACausesWarning(t *testing.T) {
	root, _ := newCA(t, "book", nil, nil)
	next, _ := newCA(t, "next", nil, nil)
	clients, _ := newCA(t, "clients", nil, nil)
	files := map[string][]*x509.Certificate{
		"book.pem": {root}, "same.pem": {root}, "both.pem": {root, next}, "clients.pem": {clients}, "mixed.pem": {clients, next},
	}
	for _, tc := range []struct {
		name         string
		certificates []config.Certificate
		client       string
		wantShared   bool
	}{
		{"one CA for all", []config.Certificate{verifierCert("book.pem"), tenantCert("book.pem")}, "", true},
		{"the same root in another file", []config.Certificate{verifierCert("book.pem"), tenantCert("same.pem")}, "", true},
		{"separate client CA", []config.Certificate{verifierCert("book.pem"), tenantCert("clients.pem")}, "", false},
		{"separate client CA, also in client_ca", []config.Certificate{verifierCert("book.pem"), tenantCert("clients.pem")}, "clients.pem", false},
		{"one root of several", []config.Certificate{verifierCert("both.pem"), tenantCert("mixed.pem")}, "", true},
		{"only servers", []config.Certificate{verifierCert("book.pem")}, "", true},
		{"servers, client_ca", []config.Certificate{verifierCert("book.pem")}, "clients.pem", false},
		{"servers, the same as client_ca", []config.Certificate{verifierCert("book.pem")}, "same.pem", true},
		{"shared client_ca, separate tenant CA", []config.Certificate{verifierCert("book.pem"), tenantCert("clients.pem")}, "book.pem", true},
		{"only clients", []config.Certificate{tenantCert("book.pem")}, "", false},
	} {
		a, err := newAgentWithCAFiles(t, config.Config{Keylime: config.Keylime{ClientCA: tc.client}, Certificates: tc.certificates}, files)
		if err != nil {
			t.Fatalf("%s: %v", tc.name, err)
		}
		if got := a.Warnings(); (len(got) == 1) != tc.wantShared || len(got) > 1 {
			t.Errorf("%s: remarks %q", tc.name, got)
		}
	}
}

func TestLoadTrustRejectsInvalidCAFiles(t *testing.T) {
	root, key := newCA(t, "root", nil, nil)
	intermediate, _ := newCA(t, "below", root, key)
	files := map[string][]*x509.Certificate{"root.pem": {root}, "below.pem": {intermediate, root}, "alone.pem": {intermediate}, "empty.pem": nil}
	for _, tc := range []struct {
		anchor, client, server, wantErr string
	}{
		{"root.pem", "root.pem", "below.pem", ""},
		{"below.pem", "", "", "the anchor must be"},
		{"empty.pem", "", "", "the anchor must be"},
		{"absent.pem", "", "", "the anchor must be"},
		{"root.pem", "below.pem", "", "client_ca must be"},
		{"root.pem", "empty.pem", "", "client_ca must be"},
		{"root.pem", "", "alone.pem", "server_ca must be"},
		{"root.pem", "", "absent.pem", "server_ca must be"},
	} {
		a, err := newAgentWithCAFiles(t, config.Config{
			Keylime: config.Keylime{ClientCA: tc.client, ServerCA: tc.server}, Certificates: []config.Certificate{verifierCert(tc.anchor)},
		}, files)
		var configErr *config.Error
		switch {
		case tc.wantErr == "" && (err != nil || len(a.installer.Trust.Clients) == 0 || len(a.installer.Trust.Servers) <= len(a.installer.Trust.Clients)):
			t.Errorf("%+v: %v, %+v", tc, err, a.installer.Trust)
		case tc.wantErr != "" && (!errors.As(err, &configErr) || !strings.Contains(configErr.Hint, tc.wantErr)):
			t.Errorf("%+v: %v", tc, err)
		}
	}
}

// The install items must carry the current roots of each certificate's own anchor file.
func TestEachCertificateUsesItsOwnAnchor(t *testing.T) {
	root, _ := newCA(t, "book", nil, nil)
	next, _ := newCA(t, "next", nil, nil)
	clients, _ := newCA(t, "clients", nil, nil)
	files := map[string][]*x509.Certificate{"both.pem": {root, next}, "clients.pem": {clients}}
	uri := tenantCert("clients.pem")
	uri.URI = "spiffe://funlab.casa/keylime/tenant"
	uri.SPIFFEBundleFile = "/etc/site/bundle.json"
	a, err := newAgentWithCAFiles(t, config.Config{Certificates: []config.Certificate{verifierCert("both.pem"), uri}}, files)
	must.OK(t, err)
	items := a.sets()[0].items
	if got, want := string(items[0].CA), string(issuer.EncodeCertificates(files["both.pem"])); got != want {
		t.Errorf("the verifier's roots:\n%s", got)
	}
	if got, want := string(items[1].CA), string(issuer.EncodeCertificates(files["clients.pem"])); got != want {
		t.Errorf("the tenant's roots:\n%s", got)
	}
	if got := items[1].Output; got.SPIFFE != uri.SPIFFEBundleFile || got.TrustDomain != "funlab.casa" {
		t.Errorf("output %+v", got)
	}
}

// A CA rotation can change the CA files while the agent is running. If a file is briefly invalid,
// the agent must keep all of its roots.
func TestLoadTrustKeepsPreviousRootsOnError(t *testing.T) {
	root, _ := newCA(t, "book", nil, nil)
	next, _ := newCA(t, "next", nil, nil)
	a, err := newAgentWithCAFiles(t, config.Config{Certificates: []config.Certificate{verifierCert("book.pem")}}, map[string][]*x509.Certificate{"book.pem": {root}})
	must.OK(t, err)
	file := a.config.Certificates[0].Anchor
	for _, tc := range []struct {
		text  []byte
		roots int
	}{
		{issuer.EncodeCertificates([]*x509.Certificate{root, next}), 2},
		{[]byte("half"), 2},
		{issuer.EncodeCertificates([]*x509.Certificate{next}), 1},
	} {
		must.OK(t, os.WriteFile(file, tc.text, 0o644))
		if err := a.loadTrust(); (err != nil) != (string(tc.text) == "half") {
			t.Error(err)
		}
		if got := a.Roots(file); len(got) != tc.roots || !got[tc.roots-1].Equal(next) {
			t.Errorf("%d roots of %q", len(got), tc.text)
		}
	}
}
