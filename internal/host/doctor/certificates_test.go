// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"crypto/ecdsa"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/testutil/installtest"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	clientAuth = x509.ExtKeyUsageClientAuth
	serverAuth = x509.ExtKeyUsageServerAuth
)

// currentDir is the directory of the current generation of Keylime's certificate set, relative to
// the test root.
const currentDir = "var/lib/omen-agent/keylime/current/"

// install installs a certificate set with one Keylime certificate, and returns that certificate's
// private key.
func (h *testHost) install(name string, mutations ...func(*install.Item)) *ecdsa.PrivateKey {
	h.t.Helper()
	key := newKey(h.t)
	item := install.Item{
		Name: name, Profile: "keylime-" + name, Key: install.KeyPEM(keyPEM(h.t, key)), CA: h.ca.pem,
		Chain: []byte(h.ca.issueLeaf(key, name+".keylime.test", clientAuth, nil)),
	}
	for _, mutate := range mutations {
		mutate(&item)
	}
	must.OK(h.t, h.newInstaller().deploy(h.t, item))
	return key
}

type testInstaller struct{ install.Installer }

func (h *testHost) newInstaller() *testInstaller {
	return &testInstaller{install.Installer{Root: h.root, Outage: 10 * time.Second}}
}

func (i *testInstaller) deploy(t *testing.T, item install.Item) error {
	t.Helper()
	return installtest.Install(t, &i.Installer, item)
}

// tenantCheckTest returns a test that installs the tenant's certificate and expects check to pass.
// The test then calls mutate and expects a problem that contains wantText.
func tenantCheckTest(check, wantText string, mutate func(*testHost, *ecdsa.PrivateKey)) func(*testing.T) {
	return func(t *testing.T) {
		h := newHostWithoutTPM(t)
		key := h.install("tenant")
		h.wantOK(check)
		mutate(h, key)
		h.wantResult(check, Problem, wantText)
	}
}

// replaceCertificate returns a mutation that overwrites the tenant's certificate with a new
// certificate for the same key.
func replaceCertificate(usage x509.ExtKeyUsage, name string, mutate func(*x509.Certificate)) func(*testHost, *ecdsa.PrivateKey) {
	return func(h *testHost, key *ecdsa.PrivateKey) {
		h.writeFile(currentDir+"tenant.crt", h.ca.issueLeaf(key, name, usage, mutate), 0o644)
	}
}

var certificateCheckTests = map[string]func(*testing.T){
	"certificates-installed": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantResult("certificates-installed", Problem, "no certificate is installed")
		h.install("tenant")
		h.wantOK("certificates-installed")
		must.OK(t, os.Remove(h.path(currentDir+"tenant.crt")))
		h.wantResult("certificates-installed", Problem, "missing: tenant")
		must.OK(t, os.RemoveAll(h.path("etc/keylime/certs")))
		h.wantResult("certificates-installed", Problem, "/etc/keylime/certs is missing")
	},
	"certificate-validity": func(t *testing.T) {
		tenantCheckTest("certificate-validity", "expired", replaceCertificate(clientAuth, "tenant.keylime.test", func(c *x509.Certificate) {
			c.NotBefore = time.Now().Add(-2 * time.Hour)
			c.NotAfter = time.Now().Add(-time.Hour)
		}))(t)
		h := newHostWithoutTPM(t)
		key := h.install("tenant")
		replaceCertificate(clientAuth, "tenant.keylime.test", func(c *x509.Certificate) { c.NotBefore = time.Now().Add(-10 * time.Hour) })(h, key)
		h.wantResult("certificate-validity", Warning, "overdue")
		replaceCertificate(clientAuth, "tenant.keylime.test", func(c *x509.Certificate) { c.NotBefore = time.Now().Add(30 * time.Minute) })(h, key)
		h.wantResult("certificate-validity", Problem, "not valid before")
	},
	"certificate-chain": tenantCheckTest("certificate-chain", "does not reach the root", func(h *testHost, key *ecdsa.PrivateKey) {
		h.writeFile(currentDir+"tenant.crt", newCA(h.t).issueLeaf(key, "tenant.keylime.test", clientAuth, nil), 0o644)
	}),
	"certificate-pair": tenantCheckTest("certificate-pair", "does not belong", func(h *testHost, _ *ecdsa.PrivateKey) {
		h.writeFile(currentDir+"tenant.key", keyPEM(h.t, newKey(h.t)), 0o600)
	}),
	"certificate-usage": tenantCheckTest("certificate-usage", "does not have exactly the extended key usage", replaceCertificate(clientAuth, "tenant.keylime.test", func(c *x509.Certificate) {
		c.ExtKeyUsage = append(c.ExtKeyUsage, serverAuth)
	})),
	"certificate-names": func(t *testing.T) {
		tenantCheckTest("certificate-names", `agent.toml says "tenant.keylime.test"`, replaceCertificate(clientAuth, "other.keylime.test", nil))(t)
		for wantText, line := range map[string]string{
			"the certificate lacks the DNS name new.keylime.test": `dns = ["new.keylime.test"]`,
			"the certificate lacks the address 192.0.2.7":         `ip = ["127.0.0.1", "192.0.2.7"]`,
			"the certificate lacks the URI spiffe://keylime.test": `uri = "spiffe://keylime.test/tenant"`,
		} {
			tenantCheckTest("certificate-names", wantText, func(h *testHost, _ *ecdsa.PrivateKey) { h.certs["tenant"] += "\n" + line })(t)
		}
	},
	"certificate-owner": tenantCheckTest("certificate-owner", "tenant.key: mode or owner changed", func(h *testHost, _ *ecdsa.PrivateKey) {
		must.OK(h.t, os.Chmod(h.path(currentDir+"tenant.key"), 0o644))
	}),
	"certificate-files": tenantCheckTest("certificate-files", "ca.crt: changed", func(h *testHost, _ *ecdsa.PrivateKey) {
		h.writeFile(currentDir+"ca.crt", "changed", 0o644)
	}),
	"certificate-keys": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.install("tenant", func(i *install.Item) { i.Sealed = []byte("what the TPM opens") })
		h.wantOK("certificate-keys")
		must.OK(t, os.RemoveAll(h.path("run/omen-agent")))
		h.wantResult("certificate-keys", Problem, "its service cannot read it")
	},
	"other-alarms": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.install("tenant")
		h.wantOK("other-alarms")
		h.writeFile("var/lib/omen-agent/state/status.json", `{"login_key": "required"}`, 0o600)
		h.wantResult("other-alarms", Warning, "login.key is missing")
	},
	"last-renewal": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.install("tenant")
		status := "var/lib/omen-agent/state/status.json"
		h.writeFile(status, `{"last_success": "2026-11-24T12:00:00Z"}`, 0o600)
		h.wantOK("last-renewal")
		h.writeFile(status, `{"last_attempt": "2026-11-24T13:00:00Z", "failure": {"step": "login", "message": "refused: boot-policy"}}`, 0o600)
		h.wantResult("last-renewal", Problem, "boot-policy")
		h.writeFile(filepath.Dir(filepath.Clean(currentDir))+"/journal", "{}", 0o600)
		h.wantResult("last-renewal", Problem, "an installation was interrupted")
	},
}
