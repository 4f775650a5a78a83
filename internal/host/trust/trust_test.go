// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// newCA creates a CA that is signed by parent, or self-signed if parent is nil.
func newCA(t *testing.T, name string, parent *x509.Certificate, parentKey *ecdsa.PrivateKey) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	if parent == nil {
		parent, parentKey = template, key
	}
	der := must.Get(x509.CreateCertificate(rand.Reader, template, parent, key.Public(), parentKey))(t)
	return must.Get(x509.ParseCertificate(der))(t), key
}

// loadFiles writes files to a temporary directory, points the relative paths in c at that directory,
// and loads a snapshot.
func loadFiles(t *testing.T, c config.Config, files map[string][]*x509.Certificate) (Snapshot, error) {
	t.Helper()
	dir := t.TempDir()
	for name, certs := range files {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), issuer.EncodeCertificates(certs), 0o644))
	}
	resolve := func(name string) string {
		if name == "" {
			return ""
		}
		return filepath.Join(dir, name)
	}
	c.Keylime.ClientCA = resolve(c.Keylime.ClientCA)
	c.Keylime.ServerCA = resolve(c.Keylime.ServerCA)
	for i := range c.Certificates {
		c.Certificates[i].Anchor = resolve(c.Certificates[i].Anchor)
	}
	tracker := &Tracker{Config: &c, StateDir: dir, Log: slog.New(slog.DiscardHandler)}
	return tracker.Load(false)
}

func verifierCert(anchor string) config.Certificate {
	return config.Certificate{Name: "verifier", Profile: "keylime-verifier", Anchor: anchor}
}

func tenantCert(anchor string) config.Certificate {
	return config.Certificate{Name: "tenant", Profile: "keylime-tenant", Anchor: anchor}
}

// Keylime treats every client certificate from its client CA as an administrator, so that CA must not
// issue certificates that are valid for both servers and clients.
func TestLoadRejectsUnsafeDualUseCertificate(t *testing.T) {
	root, _ := newCA(t, "root", nil, nil)
	clients, _ := newCA(t, "clients", nil, nil)
	files := map[string][]*x509.Certificate{"root.pem": {root}, "clients.pem": {clients}}
	svid := config.Certificate{Name: "svid", Profile: config.General, ForUsage: config.UsageBoth, Anchor: "root.pem"}
	for name, tc := range map[string]struct {
		keylimeCerts []config.Certificate
		clientCA     string
		wantOK       bool
	}{
		"no Keylime":               {nil, "", true},
		"separate client CA":       {[]config.Certificate{verifierCert("root.pem")}, "clients.pem", true},
		"one CA for all":           {[]config.Certificate{verifierCert("root.pem")}, "", false},
		"same CA as the tenant":    {[]config.Certificate{tenantCert("root.pem")}, "clients.pem", false},
		"same CA as client_ca":     {nil, "root.pem", false},
		"tenant has a separate CA": {[]config.Certificate{verifierCert("root.pem"), tenantCert("clients.pem")}, "", true},
	} {
		_, err := loadFiles(t, config.Config{Keylime: config.Keylime{ClientCA: tc.clientCA}, Certificates: append([]config.Certificate{svid}, tc.keylimeCerts...)}, files)
		if (err == nil) != tc.wantOK {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestRotationDoesNotWriteToSystemTrustStore(t *testing.T) {
	oldRoot, _ := newCA(t, "old", nil, nil)
	newRoot, _ := newCA(t, "new", nil, nil)
	file := rootFile{path: "/usr/local/share/ca-certificates/absent/omen.crt"}
	err := file.write([]*x509.Certificate{oldRoot}, []*x509.Certificate{oldRoot, newRoot})
	if err == nil || !strings.Contains(err.Error(), "trust store") {
		t.Errorf("write returned %v, want an error about the trust store", err)
	}
}
