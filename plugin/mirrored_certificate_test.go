// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// withMirroredSignature returns a copy of the TPM in whose EK certificate the ECDSA signature (r,
// s) is replaced by (r, n−s). This mirrored certificate is equally valid, but has a different hash.
func (f *fleetFixture) withMirroredSignature(tpm *attacker.TPM) *attacker.TPM {
	f.t.Helper()
	other := tpm.Clone()
	var err error
	other.EKCertificate, err = f.vendor.MirrorSignature(tpm.EKCertificate)
	must.OK(f.t, err)
	return other
}

// A TPM that is blocked by the hash of its EK certificate must stay blocked if it presents the
// mirrored certificate, which has a different hash.
func TestMirroredCertificateDoesNotBypassBlock(t *testing.T) {
	for name, tc := range map[string]struct {
		block func(*fleetFixture)
		// wantTicketRule is the expected rule for a login with an unused ticket. It is "ticket" as
		// long as the host exists.
		wantTicketRule attest.Rule
	}{
		"quarantined": {func(f *fleetFixture) { f.write("host/spire/quarantine", nil) }, attest.RuleTicket},
		"disabled":    {func(f *fleetFixture) { f.write("host/spire/disable", nil) }, attest.RuleTicket},
		"deleted":     {func(f *fleetFixture) { f.mustRequest(logical.DeleteOperation, "host/spire", nil) }, attest.RuleHostDisabled},
	} {
		t.Run(name, func(t *testing.T) {
			forEachStorage(t, func(_ *testing.T, f *fleetFixture) {
				tpm := f.newTPM()
				sum, _ := f.certificateHashes(tpm.EKCertificate)
				f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": allRoles})
				tc.block(f)
				wantTicketRule := f.issueAnyTPMTicket("again")
				for _, candidate := range []*attacker.TPM{tpm, f.withMirroredSignature(tpm)} {
					for _, l := range []attacker.Login{loginAs(methodAllowList), loginAs(methodTicket), loginAs(methodPending)} {
						f.wantLoginRejected(candidate, l, attest.RuleHostDisabled)
					}
					f.wantLoginRejected(candidate, loginWithTicket(wantTicketRule), tc.wantTicketRule)
				}
			})
		})
	}
}

// The host can log in whichever of the two hashes is listed, because the operator may have hashed a
// mirrored copy of the certificate.
func TestHostListedByMirroredCertificateCanLogIn(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		sum, _ := f.certificateHashes(f.withMirroredSignature(tpm).EKCertificate)
		f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": "allow-list"})
		if host := f.mustLogin(tpm, loginAs(methodAllowList)); host != "spire" {
			t.Errorf("logged in as host %s", host)
		}
	})
}

// If one record lists the certificate's hash and another its issuer and serial number, quarantining
// either record blocks the TPM.
func TestAnyQuarantinedRecordBlocksTPM(t *testing.T) {
	for _, first := range []string{"ek_certificate_sha256", "ek_issuer_serial"} {
		f := newTxFleetFixture(t)
		tpm := f.newTPM()
		sum, serial := f.certificateHashes(tpm.EKCertificate)
		f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": allRoles})
		f.write("host/auth", map[string]any{"ek_issuer_serial": serial, "roles": allRoles})
		f.write(map[string]string{"ek_certificate_sha256": "host/spire", "ek_issuer_serial": "host/auth"}[first]+"/quarantine", nil)
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
	}
}

// Two host records match the TPM, and reading the second fails. The login must fail too, because
// the plugin cannot know whether that record is quarantined.
func TestUnreadableSecondRecordBlocksTPM(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm := f.newTPM()
	sum, serial := f.certificateHashes(tpm.EKCertificate)
	f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": allRoles})
	f.write("host/auth", map[string]any{"ek_issuer_serial": serial, "roles": allRoles})
	f.write("host/auth/quarantine", nil)
	must.OK(t, f.storage.Put(t.Context(), &logical.StorageEntry{Key: hostPrefix + "auth", Value: []byte("{")}))
	f.dropCache()

	if f.tryLogin(tpm, loginAs(methodAllowList)).HasToken() {
		t.Error("the TPM got a token")
	}
}
