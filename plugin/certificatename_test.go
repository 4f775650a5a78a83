// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// mirrored is the same board with its vendor's signature written anew: the
// certificate is as good, and has another hash.
func (f *fleet) mirrored(tpm *attacker.TPM) *attacker.TPM {
	f.t.Helper()
	other := tpm.Clone()
	var err error
	other.EKCertificate, err = f.vendor.MirrorSignature(tpm.EKCertificate)
	must.OK(f.t, err)
	return other
}

// A board that is known by the hash of its certificate alone does not come back
// under the other hash that this certificate can have.
func TestCertificateEncodedAnew(t *testing.T) {
	for name, row := range map[string]struct {
		out    func(*fleet)
		ticket attest.Rule // one never changes a host that is there
	}{
		"quarantined": {func(f *fleet) { f.write("host/spire/quarantine", nil) }, attest.RuleTicket},
		"disabled":    {func(f *fleet) { f.write("host/spire/disable", nil) }, attest.RuleTicket},
		"deleted":     {func(f *fleet) { f.must(logical.DeleteOperation, "host/spire", nil) }, attest.RuleHostDisabled},
	} {
		t.Run(name, func(t *testing.T) {
			eachStorage(t, func(_ *testing.T, f *fleet) {
				tpm := f.tpm()
				sum, _ := f.certificateOf(tpm.EKCertificate)
				f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": allWays})
				row.out(f)
				ticket := f.anyTicket("again")
				for _, board := range []*attacker.TPM{tpm, f.mirrored(tpm)} {
					for _, l := range []attacker.Login{to(byAllowList), to(byTicket), to(byPending)} {
						f.fails(board, l, attest.RuleHostDisabled)
					}
					f.fails(board, with(ticket), row.ticket)
				}
			})
		})
	}
}

// The host itself gets in by either hash: the one that lists it may be of a copy
// that somebody encoded anew.
func TestListedByTheOtherHash(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm := f.tpm()
		sum, _ := f.certificateOf(f.mirrored(tpm).EKCertificate)
		f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": "allow-list"})
		if host := f.gets(tpm, to(byAllowList)); host != "spire" {
			t.Errorf("it is host %s", host)
		}
	})
}

// A board that two records name by its certificate, in two ways, is out when one of
// them is.
func TestQuarantineUnderEitherName(t *testing.T) {
	for _, first := range []string{"ek_certificate_sha256", "ek_issuer_serial"} {
		f := newTransactionalFleet(t)
		tpm := f.tpm()
		sum, serial := f.certificateOf(tpm.EKCertificate)
		f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": allWays})
		f.write("host/auth", map[string]any{"ek_issuer_serial": serial, "roles": allWays})
		f.write(map[string]string{"ek_certificate_sha256": "host/spire", "ek_issuer_serial": "host/auth"}[first]+"/quarantine", nil)
		f.fails(tpm, to(byAllowList), attest.RuleHostDisabled)
	}
}
