// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/installtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// newAgentWithTenant returns an agent in a temporary root directory, with a Keylime tenant
// certificate installed. The certificate has no service.
func newAgentWithTenant(t *testing.T) (a *Agent, root string) {
	t.Helper()
	testenv.Require(t, testenv.Root())
	root, err := os.MkdirTemp("/dev/shm", "omen-agent-")
	must.OK(t, err)
	t.Cleanup(func() { os.RemoveAll(root) })
	for name, text := range map[string]string{
		"etc/passwd": "root:x:0:0:root:/root:/bin/sh\n", "etc/group": "root:x:0:\n",
		"etc/keylime/tenant.conf": "[tenant]\n",
	} {
		writeFileWithParents(t, filepath.Join(root, name), text)
	}
	must.OK(t, os.MkdirAll(filepath.Join(root, "var/lib"), 0o755))
	a = newTestAgent(&config.Config{Certificates: []config.Certificate{{Name: "tenant", Profile: "keylime-tenant"}}},
		&install.Installer{Root: root}, filepath.Join(root, "state"))
	installTenantCert(t, a)
	return a, root
}

// newTestAgent returns an agent without an OpenBao client or a TPM. It does not read the files that
// c refers to.
func newTestAgent(c *config.Config, i *install.Installer, state string) *Agent {
	a, _ := NewReadOnly(new(config.Config), "", slog.New(slog.DiscardHandler))
	a.config = c
	a.installer = i
	a.loginFilesRoot = filepath.Dir(state)
	a.tpm = tpmDevice{Device: "unix:" + filepath.Join(state, "no-tpm"), StateDir: state}
	return a
}

func writeFileWithParents(t *testing.T, path, text string) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(text), 0o644))
}

// installTenantCert installs a newly issued tenant certificate.
func installTenantCert(t *testing.T, a *Agent) {
	t.Helper()
	chain, key, root := issueClientCert(t)
	must.OK(t, installtest.Install(t, a.installer, install.Item{Name: "tenant", Profile: "keylime-tenant", Chain: chain, Key: key, CA: root}))
}

// issueClientCert creates a root CA, and a client certificate that the root has signed. All results are
// PEM-encoded.
func issueClientCert(t *testing.T) (chain, key, root []byte) {
	t.Helper()
	rootKey := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	leafKey := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: "book"}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	rootDER := must.Get(x509.CreateCertificate(rand.Reader, template, template, rootKey.Public(), rootKey))(t)
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: "tenant"}, NotBefore: template.NotBefore, NotAfter: template.NotAfter,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	leafDER := must.Get(x509.CreateCertificate(rand.Reader, leaf, template, leafKey.Public(), rootKey))(t)
	keyDER := must.Get(x509.MarshalPKCS8PrivateKey(leafKey))(t)
	text := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	return text("CERTIFICATE", leafDER), text("PRIVATE KEY", keyDER), text("CERTIFICATE", rootDER)
}

func TestModifiedCertificateFileTriggersRenewal(t *testing.T) {
	a, root := newAgentWithTenant(t)
	if len(a.repairFiles(a.sets()[0])) > 0 {
		t.Fatal("unmodified files count as damaged")
	}
	path := filepath.Join(root, "var/lib/omen-agent/keylime/current/tenant.crt")
	must.OK(t, os.Chmod(path, 0o600))
	if len(a.repairFiles(a.sets()[0])) > 0 {
		t.Error("a changed mode causes a renewal")
	}
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o644 {
		t.Errorf("the mode was not repaired: %v, %v", info, err)
	}
	writeFileWithParents(t, path, "x")
	if status, err := a.installer.Current(); err != nil || len(status.Damage) != 1 {
		t.Errorf("%+v, %v", status, err)
	}
	if names := a.repairFiles(a.sets()[0]); !slices.Equal(names, []string{"tenant"}) {
		t.Errorf("to renew: %v", names)
	}
	r := &renewal{agent: a, sets: a.sets()}
	for range 2 {
		if err := r.addOrdersForDamagedCerts(t.Context()); err != nil || len(r.orders) != 1 || r.orderOf("tenant") == nil {
			t.Errorf("orders: %v, %v", r.orders, err)
		}
	}
}

func TestRollbackAndUninstall(t *testing.T) {
	a, root := newAgentWithTenant(t)
	first := tenantSerial(t, a)
	if _, err := a.Rollback(t.Context(), ""); !errors.Is(err, install.ErrNoUsablePrevious) {
		t.Fatalf("nothing before: %v", err)
	}
	installTenantCert(t, a)
	result, err := a.Rollback(t.Context(), "")
	if err != nil || result.Generation != 1 || result.From != 2 || tenantSerial(t, a) != first {
		t.Fatalf("%+v, %v", result, err)
	}
	uninstalled, err := a.Uninstall(t.Context())
	if err != nil || uninstalled.Folder != "nothing" {
		t.Fatalf("%+v, %v", uninstalled, err)
	}
	if entries, err := os.ReadDir(filepath.Join(root, "etc/keylime")); err != nil || len(entries) != 1 {
		t.Errorf("left: %v, %v", entries, err)
	}
	_, err = a.Uninstall(t.Context())
	var stepErr *StepError
	if !errors.Is(err, install.ErrNotInstalled) || !errors.As(err, &stepErr) || stepErr.Step != StepInstall {
		t.Errorf("again: %v", err)
	}
}

func tenantSerial(t *testing.T, a *Agent) string {
	t.Helper()
	current, err := a.installer.Current()
	must.OK(t, err)
	i := slices.IndexFunc(current.Certificates, func(c install.Certificate) bool { return c.Name == "tenant" })
	return current.Certificates[i].Serial
}
