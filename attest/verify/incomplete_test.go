// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"crypto/elliptic"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/vendors"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
)

// wantDetail fails the test unless err is an "ek-certificate" refusal whose message contains all of
// the given strings.
func wantDetail(t *testing.T, err error, texts ...string) {
	t.Helper()
	wantRule(t, err, attest.RuleEKCertificate)
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) {
			t.Errorf("%v, want %s", err, text)
		}
	}
}

// This test removes only the EK's issuer from the built-in intermediates. Two of the remaining CAs
// have the same name as Google's missing issuer.
func TestMissingIssuerOfRealEKs(t *testing.T) {
	all, err := vendors.List()
	must.OK(t, err)
	for _, name := range []string{"google-confidential-rsa", "google-rsa", "infineon-rsa", "stm-p256"} {
		ek := mustParseCertificate(t, readRealEK(t, name))
		var otherIntermediates []byte
		for _, c := range all {
			if ca := mustParseCertificate(t, c.DER); c.Use == "intermediate" && !slices.Equal(ca.SubjectKeyId, ek.AuthorityKeyId) {
				otherIntermediates = append(otherIntermediates, toPEM(ca)...)
			}
		}
		r, err := verify.ParseRoots(bundlesByClass{attest.ClassVirtual: vendors.Roots(attest.ClassVirtual)}, otherIntermediates)
		must.OK(t, err)
		_, err = verify.CheckEK(ek.Raw, nil, r, time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC))
		wantDetail(t, err, "chain is incomplete", ek.Issuer.String(), hex.EncodeToString(ek.AuthorityKeyId), ek.IssuingCertificateURL[0])
	}
}

func TestRefusalReportsFirstMissingIssuer(t *testing.T) {
	withName := func(name, issuerURL string) func(*x509.Certificate) {
		return func(x *x509.Certificate) {
			x.Subject = pkix.Name{CommonName: name}
			x.IssuingCertificateURL = []string{"ldap://ca.example.test/", issuerURL}
		}
	}
	root := newTestCA(t, elliptic.P256())
	familyCA := root.newIntermediate(t, withName("family", "http://ca.example.test/root.crt"))
	factoryCA := familyCA.newIntermediate(t, withName("factory", "http://ca.example.test/family ca.crt"))
	chipCA := factoryCA.newIntermediate(t, withName("chip", "http://ca.example.test/factory.crt"))
	der := chipCA.issueEK(t, newFixture(t).tpm.EK.Public(), nil)
	r, err := verify.ParseRoots(hardwareBundle(toPEM(root.certificate)), toPEM(factoryCA.certificate))
	must.OK(t, err)

	_, err = verify.CheckEK(der, nil, r, time.Now())
	wantDetail(t, err, `missing issuer "CN=chip"`, "no usable download address")
	_, err = verify.CheckEK(der, [][]byte{chipCA.certificate.Raw}, r, time.Now())
	wantDetail(t, err, `missing issuer "CN=family"`, "http://ca.example.test/family%20ca.crt")
	sent := [][]byte{chipCA.certificate.Raw, familyCA.certificate.Raw}
	_, err = verify.CheckEK(der, sent, r, time.Now())
	wantRule(t, err, "")

	unrelatedRoots := mustParseRoots(t, string(toPEM(newTestCA(t, elliptic.P256()).certificate)))
	_, err = verify.CheckEK(der, append(sent, factoryCA.certificate.Raw, root.certificate.Raw), unrelatedRoots, time.Now())
	wantDetail(t, err, "root that is not trusted")

	forged := slices.Clone(der)
	forged[len(forged)-1] ^= 1
	_, err = verify.CheckEK(forged, sent, r, time.Now())
	wantDetail(t, err)
	if strings.Contains(err.Error(), "missing issuer") {
		t.Errorf("a wrong signature is reported as %v", err)
	}
}

func TestRefusalSanitizesIssuer(t *testing.T) {
	root := newTestCA(t, elliptic.P256())
	ca := root.newIntermediate(t, func(x *x509.Certificate) {
		x.Subject = pkix.Name{CommonName: "\x1b[2J\n\u202e" + strings.Repeat("a", 1000)}
	})
	for _, address := range []string{
		"http://ca.example.test/\x1b[2J", "http://ca.example.test/$(id)", "http://ca.example.test/a;b", "file:///ca.example.test",
		"http://ca.example.test/" + strings.Repeat("a", 200),
	} {
		der := ca.issueEK(t, newFixture(t).tpm.EK.Public(), func(x *x509.Certificate) { x.IssuingCertificateURL = []string{address} })
		_, err := verify.CheckEK(der, nil, mustParseRoots(t, string(toPEM(root.certificate))), time.Now())
		wantDetail(t, err, "missing issuer", "no usable download address")
		unprintable := func(r rune) bool { return r < ' ' || r > '~' }
		if text := err.Error(); len(text) > 500 || strings.ContainsFunc(text, unprintable) {
			t.Errorf("%q", text)
		}
	}
}
