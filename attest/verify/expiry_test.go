// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"crypto/elliptic"
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOnlyHardwareOutlivesItsChain(t *testing.T) {
	public := newFixture(t).tpm.EK.Public()
	now := time.Now()
	expiry := now.Add(-time.Minute).Truncate(time.Second)
	for _, expired := range []string{"EK", "issuer", "root"} {
		options := map[string]certOption{"root": func(*x509.Certificate) {}}
		options[expired] = validUntil(expiry)
		root := newRootWith(t, options["root"])
		issuer := root.newIntermediate(t, options["issuer"])
		der := issuer.issueEK(t, public, options["EK"])
		name := map[string]string{"EK": "the EK certificate", "issuer": issuer.certificate.Subject.CommonName, "root": root.certificate.Subject.CommonName}[expired]
		for _, class := range []attest.EKClass{attest.ClassHardware, attest.ClassFirmware, attest.ClassVirtual} {
			for source, configured := range map[string][]byte{"sent": nil, "configured": toPEM(issuer.certificate)} {
				t.Run(expired+" "+string(class)+" "+source, func(t *testing.T) {
					roots := must.Get(verify.ParseRoots(bundlesByClass{class: toPEM(root.certificate)}, configured))(t)
					for _, at := range []time.Time{now, {}} { // the zero time means now
						ek, err := verify.CheckEK(der, [][]byte{issuer.certificate.Raw}, roots, at)
						if class == attest.ClassHardware {
							must.OK(t, err)
							if ek.Class != class || ek.NotAfter.Year() != 9999 {
								t.Errorf("class %s, until %s", ek.Class, ek.NotAfter)
							}
							continue
						}
						wantRule(t, err, attest.RuleEKCertificate)
						if !strings.Contains(err.Error(), name) || !strings.Contains(err.Error(), " expired at "+expiry.UTC().Format(time.RFC3339)) {
							t.Errorf("the refusal does not name the expiry of %s: %v", name, err)
						}
					}
				})
			}
		}
	}
}

func TestExpiredChainMustPassEveryOtherCheck(t *testing.T) {
	public := newFixture(t).tpm.EK.Public()
	now := time.Now()
	expired := validUntil(now.Add(-10 * time.Minute))
	later := validFrom(now.Add(-5 * time.Minute))
	root := newTestCA(t, elliptic.P256())
	roots := must.Get(verify.ParseRoots(hardwareBundle(toPEM(root.certificate)), nil))(t)
	for _, tc := range []struct {
		name       string
		issuer, ek certOption
		want       attest.Rule
	}{
		{"only expired", nil, expired, ""},
		{"issued after its CA expired", expired, later, attest.RuleEKCertificate},
		{"expired before its CA became valid", later, expired, attest.RuleEKCertificate},
		{"issuer is not a CA", func(x *x509.Certificate) { x.IsCA = false }, expired, attest.RuleEKCertificate},
		{"no TCG EKU", expired, func(x *x509.Certificate) { x.UnknownExtKeyUsage = nil }, attest.RuleEKCertificate},
	} {
		t.Run(tc.name, func(t *testing.T) {
			issuer := root.newIntermediate(t, tc.issuer)
			der := issuer.issueEK(t, public, tc.ek)
			sent := [][]byte{issuer.certificate.Raw}
			_, err := verify.CheckEK(der, sent, roots, now)
			wantRule(t, err, tc.want)
			_, err = verify.CheckEK(flipBit(der, -1), sent, roots, now)
			wantRule(t, err, attest.RuleEKCertificate)
			_, err = verify.CheckEK(der, nil, roots, now)
			wantRule(t, err, attest.RuleEKCertificate)
		})
	}
}

// After all chains have expired, an EK has the class that it had when its last chain was valid.
func TestExpiryDoesNotImproveClass(t *testing.T) {
	public := newFixture(t).tpm.EK.Public()
	now := time.Now()
	early, late := validUntil(now.Add(-20*time.Minute)), validUntil(now.Add(-10*time.Minute))
	strong, weak := newTestCA(t, elliptic.P256()), newTestCA(t, elliptic.P256())
	for _, tc := range []struct {
		name              string
		hardware, virtual certOption
		want              attest.EKClass
	}{
		{"both expired together", late, late, ""},
		{"the virtual chain expired last", early, late, ""},
		{"the hardware chain expired last", late, early, attest.ClassHardware},
		{"the virtual chain is still valid", late, nil, attest.ClassVirtual},
	} {
		issuer := strong.newIntermediate(t, tc.hardware)
		c := chainCase{hardware: certificatesOf(strong), virtual: certificatesOf(weak), intermediates: []*x509.Certificate{issuer.certificate, weak.crossSign(t, issuer, tc.virtual)}}
		var got attest.EKClass
		if ek, err := verify.CheckEK(issuer.issueEK(t, public, nil), nil, c.roots(t), now); err == nil {
			got = ek.Class
		}
		if got != tc.want {
			t.Errorf("%s: class %q, want %q", tc.name, got, tc.want)
		}
	}
}
