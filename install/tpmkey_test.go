// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testtpm"
	"funlab.casa/omen/tss2"
)

// withTPMKey returns item with a new TPM-resident key and a matching certificate.
func (h *testHost) withTPMKey(item Item, tpm *testtpm.TPM) Item {
	h.t.Helper()
	item.Key = tpm.NewKey()
	parsed, err := tss2.Parse(item.Key)
	must.OK(h.t, err)
	public, err := parsed.PublicKey()
	must.OK(h.t, err)
	usages := testca.ClientUsage()
	if item.Profile != keylime.Tenant {
		usages = testca.ServerUsage()
	}
	item.Chain = h.ca.IssueForKey(h.t, testca.LeafOptions{Name: item.Name + ".keylime.test", IPs: []string{"127.0.0.1"}, Usages: usages}, public)
	return item
}

// TestProbeUsesTPMResidentClientKey installs a tenant key that resides in the TPM. The key file
// must be installed unchanged, the TPM must sign for the probe, the status must report the key's
// location, and the key must be carried over when another certificate is renewed.
func TestProbeUsesTPMResidentClientKey(t *testing.T) {
	h, tpm := newTestHost(t), testtpm.Start(t)
	h.installer.Sign = tpm.Sign
	verifier, tenant := h.item("verifier", keylime.Verifier), h.withTPMKey(h.item("tenant", keylime.Tenant), tpm)
	must.OK(t, h.renew(verifier, tenant))
	if got := h.read(keylimeLiveDir + "/tenant.key"); got != string(tenant.Key) {
		t.Error("another key file than was given is installed")
	}
	if mode, uid := h.modeAndOwner(keylimeLiveDir + "/tenant.key"); mode != 0o600 || uid != serviceUID {
		t.Errorf("its file: %o of %d", mode, uid)
	}
	if tpm.SignCount == 0 {
		t.Error("the service was not asked with the client certificate")
	}
	current, err := h.installer.Current()
	must.OK(t, err)
	for _, cert := range current.Certificates {
		if want := map[string]string{"tenant": KeyInTPM, "verifier": KeyInFile}[cert.Name]; cert.KeyPlace != want || cert.NotGiven {
			t.Errorf("%s: key in %q", cert.Name, cert.KeyPlace)
		}
	}
	before := tpm.SignCount
	must.OK(t, h.renew(carryOverAllExcept([]Item{h.item("verifier", keylime.Verifier), tenant}, "verifier")...))
	if got := h.read(keylimeLiveDir + "/tenant.key"); got != string(tenant.Key) || tpm.SignCount == before {
		t.Errorf("not carried over, or not used: %d signatures", tpm.SignCount-before)
	}
	for _, finding := range h.installer.Verify(t.Context(), []Item{verifier, tenant}) {
		if finding.Err != nil {
			t.Errorf("%s: %s: %v", finding.Certificate, finding.Check, finding.Err)
		}
	}
}

// TestTPMKeyWithoutSignFuncCausesRollback checks that the probe's error names the missing TPM, and
// that the unverified certificate set is rolled back.
func TestTPMKeyWithoutSignFuncCausesRollback(t *testing.T) {
	h, tpm := newTestHost(t), testtpm.Start(t)
	err := h.renew(h.item("verifier", keylime.Verifier), h.withTPMKey(h.item("tenant", keylime.Tenant), tpm))
	if err == nil || !strings.Contains(err.Error(), keypair.ErrNoTPM.Error()) { // crypto/tls does not wrap the error
		t.Errorf("got %v", err)
	}
	if current, err := h.installer.Current(); !errors.Is(err, ErrNotInstalled) {
		t.Errorf("installed: %v, %v", current, err)
	}
}
