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
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// newAgentWithThreeSets returns an agent with three certificate sets: Keylime's, "web" and "other".
// Only the tenant certificate in Keylime's set is installed.
func newAgentWithThreeSets(t *testing.T) (a *Agent, root string) {
	t.Helper()
	a, root = newAgentWithTenant(t)
	a.config.Certificates[0].TTL.Duration = time.Hour
	for _, name := range []string{"web", "other"} {
		a.config.Certificates = append(a.config.Certificates, config.Certificate{
			Name: name, Profile: config.General, ForUsage: config.UsageClient, TTL: config.Duration{Duration: time.Hour},
			Files: config.Files{Folder: "/etc/" + name + "/omen", Combined: "both.pem"}, Service: config.Service{Action: config.ActionNone},
		})
		must.OK(t, os.MkdirAll(filepath.Join(root, "etc", name), 0o755))
	}
	return a, root
}

// newAgentWithInstalledSets is like newAgentWithThreeSets, but installs all three sets.
func newAgentWithInstalledSets(t *testing.T) (a *Agent, root string) {
	t.Helper()
	a, root = newAgentWithThreeSets(t)
	a.mustRenewOffline(t)
	return a, root
}

// newSignedRenewal returns a renewal whose certificates have been signed but not yet installed. It
// covers the named certificates, or all certificates if names is empty.
func (a *Agent) newSignedRenewal(t *testing.T, names ...string) *renewal {
	t.Helper()
	r := a.newRenewal()
	for _, name := range names {
		r.reasons = append(r.reasons, Reason{CauseCommand, name})
	}
	must.OK(t, r.createOrders(t.Context()))
	for _, o := range r.orders {
		key, err := issuer.NewKey(t.Context(), issuer.ModeFile, nil)
		must.OK(t, err)
		o.key = key
		o.issued = issueCertForKey(t, key.SPKI())
	}
	return r
}

// renewOffline is like Renew, but uses neither a TPM nor OpenBao.
func (a *Agent) renewOffline(t *testing.T, names ...string) error {
	t.Helper()
	r := a.newSignedRenewal(t, names...)
	outcome, err := r.deploy(t.Context())
	r.recordResult(t.Context(), outcome, err)
	return err
}

func (a *Agent) mustRenewOffline(t *testing.T, names ...string) {
	t.Helper()
	must.OK(t, a.renewOffline(t, names...))
}

func issueCertForKey(t *testing.T, spki []byte) *issuer.Issued {
	t.Helper()
	publicKey := must.Get(x509.ParsePKIXPublicKey(spki))(t)
	rootKey := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	root := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "book"}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: "client"}, NotBefore: time.Now(), NotAfter: root.NotAfter, DNSNames: []string{"web.test"},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	rootDER := must.Get(x509.CreateCertificate(rand.Reader, root, root, rootKey.Public(), rootKey))(t)
	leafDER := must.Get(x509.CreateCertificate(rand.Reader, leaf, root, publicKey, rootKey))(t)
	text := func(der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}) }
	return &issuer.Issued{ChainPEM: text(leafDER), CAPEM: text(rootDER)}
}

// The failed certificate set is reported and retried. The other sets are renewed in the first
// attempt, and the retry does not touch them.
func TestFailedSetDoesNotBlockOtherSets(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	writeFileWithParents(t, filepath.Join(root, "etc/web/omen/web.crt/readme"), "a directory in place of the certificate")
	err := a.renewOffline(t)
	var stepErr *StepError
	if !errors.As(err, &stepErr) || stepErr.Certificate != "web" || stepErr.Step != StepInstall || !errors.Is(err, install.ErrNotAdoptable) {
		t.Fatalf("web: %v", err)
	}
	if s := wantDue(t, a, "", "web"); s.Generation != 2 || s.Generations["other"] != 1 {
		t.Errorf("%+v", s.CurrentGenerations)
	}
	if text, err := os.ReadFile(filepath.Join(root, "var/lib/omen-agent/other/current/both.pem")); err != nil || len(text) == 0 {
		t.Errorf("other: %v", err)
	}
	must.OK(t, os.RemoveAll(filepath.Join(root, "etc/web/omen")))
	outcome, err := a.newSignedRenewal(t, "web").deploy(t.Context())
	if err != nil || outcome.Generations["web"] != 1 || len(a.history.needsRetry) > 0 {
		t.Fatalf("again: %v, %+v", err, outcome)
	}
	if outcome.Generation != 2 {
		t.Error("Keylime's set was touched for another")
	}
}

// At boot, the OnSwitch callback releases the services that wait for certificates. It must run
// after all certificate sets are in place, and before any service is restarted.
func TestOnSwitchRunsOnceAfterInstallation(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	calls := 0
	a.OnSwitch(func() {
		calls++
		for _, name := range []string{"web", "other"} {
			if _, err := os.Stat(filepath.Join(root, "var/lib/omen-agent", name, "current/both.pem")); err != nil {
				t.Error(err)
			}
			if _, err := os.Stat(filepath.Join(root, "var/lib/omen-agent", name, "journal")); err != nil {
				t.Errorf("%s has already been probed: %v", name, err)
			}
		}
	})
	if err := a.renewOffline(t); err != nil || calls != 1 {
		t.Errorf("called %d times: %v", calls, err)
	}
	if status, err := a.Status(); err != nil || status.Interrupted {
		t.Errorf("%+v, %v", status, err)
	}
}

// Status, Rollback, Verify, Forget and Uninstall must each handle every certificate set.
func TestCommandsHandleAllCertificateSets(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	for range 2 {
		a.mustRenewOffline(t, "web", "other")
	}
	status, err := a.Status()
	if err != nil || status.Generation != 1 || status.Generations["web"] != 2 || status.Generations["other"] != 2 || len(status.Certificates) != 3 {
		t.Fatalf("%+v, %v", status, err)
	}
	result, err := a.Rollback(t.Context(), "web")
	if err != nil || result.From != 2 || result.Generation != 1 {
		t.Errorf("%+v, %v", result, err)
	}
	if status, err = a.Status(); err != nil || status.Generations["other"] != 2 || status.Generations["web"] != 1 {
		t.Errorf("%+v, %v", status, err)
	}
	var configErr *config.Error
	if _, err := a.Rollback(t.Context(), "nobody"); !errors.As(err, &configErr) {
		t.Errorf("rollback of an unknown certificate: %v", err)
	}
	findings, err := a.State().Verify(t.Context())
	if err != nil || len(findings) != 4 { // one finding per set, and one for the unchecked attestation
		t.Errorf("%+v, %v", findings, err)
	}
	if _, err := a.Forget(t.Context()); err == nil {
		t.Error("forgotten while sets are installed")
	}
	writeFileWithParents(t, filepath.Join(root, "var/lib/omen-agent/web/current/both.pem"), "x")
	if r := a.newSignedRenewal(t, "other"); r.addOrdersForDamagedCerts(t.Context()) != nil || len(r.orders) != 2 || r.orderOf("web") == nil {
		t.Errorf("damaged: %v", r.orders)
	}
	a.config.Metrics.Textfile = "/srv/node-exporter/omen.prom"
	writeFileWithParents(t, filepath.Join(root, a.config.Metrics.Textfile), MetricsMarker)
	if _, err := a.Uninstall(t.Context()); err != nil {
		t.Error(err)
	}
	if entries, err := os.ReadDir(filepath.Join(root, "srv/node-exporter")); err != nil || len(entries) > 0 {
		t.Errorf("metrics are left: %v, %v", entries, err)
	}
	for _, dir := range []string{"etc/web", "etc/other", "var/lib"} {
		if entries, err := os.ReadDir(filepath.Join(root, dir)); err != nil || len(entries) > 0 {
			t.Errorf("left in %s: %v, %v", dir, entries, err)
		}
	}
}

// A certificate set that is no longer configured produces a warning and blocks Forget. Uninstall
// still restores its original files.
func TestOrphanedCertificateSet(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	writeFileWithParents(t, filepath.Join(root, "etc/web/omen/by-hand.crt"), string(issueCertForKey(t, newSPKI(t)).ChainPEM))
	a.mustRenewOffline(t, "web")
	a.config.Certificates = a.config.Certificates[:1]
	status, err := a.Status()
	if err != nil || len(status.Certificates) != 1 || !strings.Contains(strings.Join(status.Warnings, "\n"), "set web in /etc/web/omen is not renewed") {
		t.Errorf("%+v, %v", status, err)
	}
	if strings.Contains(strings.Join(status.Warnings, "\n"), "omen-agent uninstall") {
		t.Errorf("the warning suggests deleting every certificate: %q", status.Warnings)
	}
	must.OK(t, os.Remove(filepath.Join(root, "etc/keylime/certs")))
	must.OK(t, os.RemoveAll(filepath.Join(root, "var/lib/omen-agent/keylime")))
	if _, err := a.Forget(t.Context()); err == nil || !strings.Contains(err.Error(), "of web is still installed") {
		t.Errorf("forgotten: %v", err)
	}
	uninstalled, err := a.Uninstall(t.Context())
	if err != nil || !strings.Contains(strings.Join(uninstalled.Warnings, "\n"), "/etc/web/omen") {
		t.Errorf("uninstalled: %+v, %v", uninstalled, err)
	}
	if _, err := os.Stat(filepath.Join(root, "etc/web/omen/by-hand.crt")); err != nil {
		t.Error(err)
	}
	if entries, err := os.ReadDir(filepath.Join(root, "var/lib")); err != nil || len(entries) > 0 {
		t.Errorf("left: %v, %v", entries, err)
	}
}

func newSPKI(t *testing.T) []byte {
	t.Helper()
	key, err := issuer.NewKey(t.Context(), issuer.ModeFile, nil)
	must.OK(t, err)
	return key.SPKI()
}

// A service that only reads from the directory is not a conflict, but a cron job that copies files
// into the directory is.
func TestConflictSearchIgnoresReadOnlyServices(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	writeFileWithParents(t, filepath.Join(root, "etc/systemd/system/web.service"), "[Service]\nExecStart=/usr/bin/web --cert /etc/web/omen/web.crt\n")
	writeFileWithParents(t, filepath.Join(root, "run/systemd/units/invocation:web.service"), "")
	if jobs, err := a.ConflictSearch().Find(t.Context()); err != nil || len(jobs) != 0 {
		t.Errorf("a reader counts as a conflict: %v, %v", jobs, err)
	}
	writeFileWithParents(t, filepath.Join(root, "etc/cron.d/copy"), "@daily root cp /root/new/* /etc/web/omen/\n")
	if jobs, err := a.ConflictSearch().Find(t.Context()); err != nil || len(jobs) != 1 || !jobs[0].Active {
		t.Errorf("another renewal: %v, %v", jobs, err)
	}
}
