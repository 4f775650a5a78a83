// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
)

type certOption = func(*x509.Certificate)

// newRootWith returns a self-signed root CA whose template has been modified by option.
func newRootWith(t testing.TB, option certOption) *testCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	a := &testCA{key: key}
	template := a.template(t)
	option(template)
	a.certificate = a.issue(t, template, key.Public())
	return a
}

func withExtension(critical bool, value []byte, id ...int) certOption {
	return func(x *x509.Certificate) {
		x.ExtraExtensions = append(x.ExtraExtensions, pkix.Extension{Id: id, Critical: critical, Value: value})
	}
}

func withPathLength(n int) certOption {
	return func(x *x509.Certificate) {
		x.MaxPathLen = n
		x.MaxPathLenZero = n == 0
	}
}

func withSubjectOf(ca *testCA) certOption {
	return func(x *x509.Certificate) { x.Subject = ca.certificate.Subject }
}

func validFrom(at time.Time) certOption  { return func(x *x509.Certificate) { x.NotBefore = at } }
func validUntil(at time.Time) certOption { return func(x *x509.Certificate) { x.NotAfter = at } }

// newCAChain returns length CAs, starting with a root. Each CA issues the next.
func newCAChain(t testing.TB, length int) (cas []*testCA) {
	cas = append(cas, newTestCA(t, elliptic.P256()))
	for len(cas) < length {
		cas = append(cas, cas[len(cas)-1].newIntermediate(t, nil))
	}
	return cas
}

func certificatesOf(list ...*testCA) (all []*x509.Certificate) {
	for _, a := range list {
		all = append(all, a.certificate)
	}
	return all
}

// chainCase is a test case that consists of the configured CAs, an EK certificate and the expected
// result.
type chainCase struct {
	name                        string
	hardware, firmware, virtual []*x509.Certificate
	intermediates               []*x509.Certificate
	ek                          []byte
	timeOffset                  time.Duration // verification time, relative to now
	wantCached                  int           // expected number of chains from the cache
	wantClass                   attest.EKClass
}

func (c chainCase) roots(t testing.TB) *verify.Roots {
	t.Helper()
	r, err := verify.ParseRoots(bundlesByClass{
		attest.ClassHardware: toPEM(c.hardware...), attest.ClassFirmware: toPEM(c.firmware...), attest.ClassVirtual: toPEM(c.virtual...),
	}, toPEM(c.intermediates...))
	must.OK(t, err)
	return r
}

// TestChainCacheMatchesFullVerification checks that the chain cache does not change the class,
// validity period or refusal that crypto/x509 produces. To bypass the cache, the test sends an
// intermediate that is not configured.
func TestChainCacheMatchesFullVerification(t *testing.T) {
	unknownIntermediate := [][]byte{newTestCA(t, elliptic.P256()).certificate.Raw}
	now := time.Now()
	for _, tc := range slices.Concat(linearChainCases(t, now), crossSignedCases(t, now), constraintCases(t)) {
		t.Run(tc.name, func(t *testing.T) {
			r := tc.roots(t)
			at := now.Add(tc.timeOffset)
			cached, err := r.CountCachedChains(tc.ek, at)
			must.OK(t, err)
			if cached != tc.wantCached {
				t.Errorf("%d cached chains, want %d", cached, tc.wantCached)
			}
			want := attest.Rule("")
			if tc.wantClass == "" {
				want = attest.RuleEKCertificate
			}
			uncached, err := verify.CheckEK(tc.ek, unknownIntermediate, r, at)
			wantRule(t, err, want)
			for range 2 { // a repeated call must give the same result
				got, err := verify.CheckEK(tc.ek, nil, r, at)
				wantRule(t, err, want)
				if want == "" && (got.Class != tc.wantClass || !reflect.DeepEqual(chainDependentFields(got), chainDependentFields(uncached))) {
					t.Errorf("%+v, want class %s and %+v", got, tc.wantClass, uncached)
				}
			}
		})
	}
}

// chainDependentFields returns a copy of ek with only the fields that identify the certificate or
// depend on the chain.
func chainDependentFields(ek *verify.EK) *verify.EK {
	return &verify.EK{
		TPMID: ek.TPMID, Class: ek.Class, Certificate: ek.Certificate, IssuerSerial: ek.IssuerSerial, Sent: ek.Sent,
		NotBefore: ek.NotBefore, NotAfter: ek.NotAfter,
	}
}

func linearChainCases(t *testing.T, now time.Time) []chainCase {
	public := newFixture(t).tpm.EK.Public()
	cas := newCAChain(t, 8)
	certs := certificatesOf(cas...)
	ek := func(depth int, option certOption) []byte { return cas[depth].issueEK(t, public, option) }
	root := certs[:1]
	hardware := attest.ClassHardware
	soon := now.Add(time.Hour).Truncate(time.Second)
	expiredCA := cas[0].newIntermediate(t, validUntil(now.Add(-time.Minute)))
	expiringCA := cas[0].newIntermediate(t, validUntil(soon))
	childOfExpiredCA := expiredCA.newIntermediate(t, nil)
	childOfExpiringCA := expiringCA.newIntermediate(t, nil)
	impostor := newRootWith(t, withSubjectOf(cas[1]))
	return []chainCase{
		{name: "one intermediate", hardware: root, intermediates: certs[1:2], ek: ek(1, nil), wantCached: 1, wantClass: hardware},
		{name: "two", hardware: root, intermediates: certs[1:3], ek: ek(2, nil), wantCached: 1, wantClass: hardware},
		{name: "four", hardware: root, intermediates: certs[1:5], ek: ek(4, nil), wantCached: 1, wantClass: hardware},
		{name: "five", hardware: root, intermediates: certs[1:6], ek: ek(5, nil), wantCached: 1, wantClass: hardware},
		{name: "six", hardware: root, intermediates: certs[1:7], ek: ek(6, nil), wantCached: 1},
		{name: "a root in the middle", hardware: certs[2:3], intermediates: certs[1:5], ek: ek(4, nil), wantCached: 1, wantClass: hardware},
		{name: "directly below the root", hardware: root, intermediates: certs[1:3], ek: ek(0, nil), wantClass: hardware},
		{name: "root taken out", hardware: certificatesOf(newTestCA(t, elliptic.P256())), intermediates: certs[:3], ek: ek(2, nil)},
		{name: "no roots", intermediates: certs[:3], ek: ek(2, nil)},
		{name: "a link is missing", hardware: root, intermediates: certs[2:3], ek: ek(2, nil)},
		{name: "EK expired", hardware: root, intermediates: certs[1:2], ek: ek(1, validUntil(now.Add(-time.Minute))), wantCached: 1, wantClass: hardware},
		{name: "EK not yet valid", hardware: root, intermediates: certs[1:2], ek: ek(1, validFrom(now.Add(time.Minute)))},
		{name: "EK signed by another of the name", hardware: root, intermediates: certs[1:2], ek: impostor.issueEK(t, public, nil)},
		{name: "EK tampered", hardware: root, intermediates: certs[1:2], ek: flipBit(ek(1, nil), -1)},
		{name: "issuer expired", hardware: root, intermediates: certificatesOf(expiredCA), ek: expiredCA.issueEK(t, public, nil), wantCached: 1, wantClass: hardware},
		{name: "upper expired", hardware: root, intermediates: certificatesOf(expiredCA, childOfExpiredCA), ek: childOfExpiredCA.issueEK(t, public, nil), wantCached: 1, wantClass: hardware},
		{name: "upper expires, before", hardware: root, intermediates: certificatesOf(expiringCA, childOfExpiringCA), ek: childOfExpiringCA.issueEK(t, public, nil), wantCached: 1, wantClass: hardware},
		{name: "upper expires, its last moment", virtual: root, intermediates: certificatesOf(expiringCA, childOfExpiringCA), ek: childOfExpiringCA.issueEK(t, public, nil), timeOffset: soon.Sub(now), wantCached: 1, wantClass: attest.ClassVirtual},
		{name: "upper expires, after", virtual: root, intermediates: certificatesOf(expiringCA, childOfExpiringCA), ek: childOfExpiringCA.issueEK(t, public, nil), timeOffset: soon.Sub(now) + 1, wantCached: 1},
		{name: "root expired", hardware: root, intermediates: certs[1:2], ek: ek(1, validUntil(now.Add(72*time.Hour))), timeOffset: 48 * time.Hour, wantCached: 1, wantClass: hardware},
	}
}

// crossSignedCases returns cases in which one issuer has several certificates, or several issuers
// share a name.
func crossSignedCases(t *testing.T, now time.Time) []chainCase {
	public := newFixture(t).tpm.EK.Public()
	strongCA := newTestCA(t, elliptic.P256())
	weakCA := newTestCA(t, elliptic.P256())
	issuer := strongCA.newIntermediate(t, nil)
	sameNameCA := strongCA.newIntermediate(t, withSubjectOf(issuer))
	ek := issuer.issueEK(t, public, nil)
	sameNameEK := sameNameCA.issueEK(t, public, nil)
	strongRoot := certificatesOf(strongCA)
	weakRoot := certificatesOf(weakCA)
	issuerCert := issuer.certificate
	notBefore := now.Add(time.Hour).Truncate(time.Second)
	crossCert := weakCA.crossSign(t, issuer, nil)
	expired := weakCA.crossSign(t, issuer, validUntil(now.Add(-time.Minute)))
	notYetValid := weakCA.crossSign(t, issuer, validFrom(notBefore))
	shortLived := weakCA.crossSign(t, issuer, validUntil(now.Add(30*time.Minute)))
	notCA := weakCA.crossSign(t, issuer, func(x *x509.Certificate) { x.IsCA = false })
	middleCA := strongCA.newIntermediate(t, nil)
	lowerCA := middleCA.newIntermediate(t, nil)
	crossMiddle := weakCA.crossSign(t, middleCA, nil)
	lowerEK := lowerCA.issueEK(t, public, nil)
	hardware := attest.ClassHardware
	virtual := attest.ClassVirtual
	type list = []*x509.Certificate
	return []chainCase{
		{name: "cross-signed", hardware: strongRoot, virtual: weakRoot, intermediates: list{issuerCert, crossCert}, ek: ek, wantCached: 2, wantClass: virtual},
		{name: "cross-signed by the one that lasts longer", virtual: weakRoot, intermediates: list{shortLived, crossCert}, ek: ek, wantCached: 2, wantClass: virtual},
		{name: "cross-signed higher up", hardware: strongRoot, virtual: weakRoot, intermediates: list{lowerCA.certificate, middleCA.certificate, crossMiddle}, ek: lowerEK, wantCached: 2, wantClass: virtual},
		{name: "cross-signed by an untrusted root", hardware: strongRoot, intermediates: list{issuerCert, crossCert}, ek: ek, wantCached: 1, wantClass: hardware},
		{name: "cross-signed, and that expired", hardware: strongRoot, virtual: weakRoot, intermediates: list{issuerCert, expired}, ek: ek, wantCached: 2, wantClass: hardware},
		{name: "cross-signed, not yet", hardware: strongRoot, virtual: weakRoot, intermediates: list{issuerCert, notYetValid}, ek: ek, wantCached: 1, wantClass: hardware},
		{name: "cross-signed, now", hardware: strongRoot, virtual: weakRoot, intermediates: list{issuerCert, notYetValid}, ek: ek, timeOffset: notBefore.Sub(now), wantCached: 2, wantClass: virtual},
		{name: "two keys of a name", hardware: strongRoot, intermediates: list{issuerCert, sameNameCA.certificate}, ek: ek, wantCached: 1, wantClass: hardware},
		{name: "two keys of a name, the second", hardware: strongRoot, intermediates: list{issuerCert, sameNameCA.certificate}, ek: sameNameEK, wantCached: 1, wantClass: hardware},
		{name: "two keys of a name, the other one", hardware: strongRoot, intermediates: list{issuerCert}, ek: sameNameEK},
		{name: "three certificates, two keys", hardware: strongRoot, virtual: weakRoot, intermediates: list{issuerCert, sameNameCA.certificate, crossCert}, ek: ek, wantCached: 2, wantClass: virtual},
		{name: "the issuer is a root of another class", hardware: strongRoot, virtual: list{issuerCert}, intermediates: list{issuerCert}, ek: ek, wantClass: virtual},
		{name: "the issuer's other certificate is a root", hardware: strongRoot, virtual: list{crossCert}, intermediates: list{issuerCert}, ek: ek, wantClass: virtual},
		{name: "a root above a root", hardware: strongRoot, virtual: list{middleCA.certificate}, intermediates: list{lowerCA.certificate, middleCA.certificate}, ek: lowerEK, wantCached: 2, wantClass: virtual},
		{name: "cross-signed, but as no CA", hardware: strongRoot, virtual: weakRoot, intermediates: list{issuerCert, notCA}, ek: ek, wantCached: 1, wantClass: hardware},
		{name: "configured twice", hardware: strongRoot, intermediates: list{issuerCert, issuerCert}, ek: ek, wantCached: 1, wantClass: hardware},
	}
}

// constraintCases returns cases with constraints, unusual extensions, or issuers that are not valid
// CAs.
func constraintCases(t *testing.T) []chainCase {
	public := newFixture(t).tpm.EK.Public()
	root := newTestCA(t, elliptic.P256())
	rootCerts := certificatesOf(root)
	hardware := attest.ClassHardware
	constraints, err := asn1.Marshal(struct {
		Skip int `asn1:"tag:0"`
	}{5})
	must.OK(t, err)
	withNameConstraints := func(x *x509.Certificate) {
		x.PermittedDNSDomainsCritical = true
		x.PermittedDNSDomains = []string{"funlab.casa"}
	}
	var cases []chainCase
	add := func(name string, option certOption, wantCached int, want attest.EKClass) {
		issuer := root.newIntermediate(t, option)
		cases = append(cases, chainCase{name: name, hardware: rootCerts, intermediates: certificatesOf(issuer), ek: issuer.issueEK(t, public, nil), wantCached: wantCached, wantClass: want})
		upperCA := root.newIntermediate(t, option)
		issuer = upperCA.newIntermediate(t, nil)
		cases = append(cases, chainCase{name: name + ", higher up", hardware: rootCerts, intermediates: certificatesOf(upperCA, issuer), ek: issuer.issueEK(t, public, nil), wantCached: wantCached, wantClass: want})
	}
	add("not a CA", func(x *x509.Certificate) { x.IsCA = false }, 0, "")
	add("no basic constraints", func(x *x509.Certificate) {
		x.BasicConstraintsValid = false
		x.IsCA = false
	}, 0, "")
	add("may not sign certificates", func(x *x509.Certificate) { x.KeyUsage = x509.KeyUsageDigitalSignature }, 0, "")
	add("signed with SHA-1", func(x *x509.Certificate) { x.SignatureAlgorithm = x509.ECDSAWithSHA1 }, 0, "")
	add("unknown critical extension", withExtension(true, []byte{5, 0}, 1, 2, 3), 0, "")
	add("unknown extension", withExtension(false, []byte{5, 0}, 1, 2, 3), 1, hardware)
	add("name constraints", withNameConstraints, 0, hardware)
	add("policy constraints", withExtension(true, constraints, 2, 5, 29, 36), 0, hardware)
	add("path length 1", withPathLength(1), 1, hardware)

	pathLenZeroRoot := newRootWith(t, withPathLength(0))
	belowPathLenZero := pathLenZeroRoot.newIntermediate(t, nil)
	upperCA := root.newIntermediate(t, withPathLength(0))
	issuer := upperCA.newIntermediate(t, nil)
	unconstrainedCA := root.newIntermediate(t, nil)
	ek := func(option certOption) []byte { return unconstrainedCA.issueEK(t, public, option) }
	return append(cases,
		chainCase{name: "path length 0 of the root", hardware: certificatesOf(pathLenZeroRoot), intermediates: certificatesOf(belowPathLenZero), ek: belowPathLenZero.issueEK(t, public, nil)},
		chainCase{name: "path length 0, directly below", hardware: certificatesOf(pathLenZeroRoot), ek: pathLenZeroRoot.issueEK(t, public, nil), wantClass: hardware},
		chainCase{name: "path length 0, one too many", hardware: rootCerts, intermediates: certificatesOf(upperCA, issuer), ek: issuer.issueEK(t, public, nil)},
		chainCase{name: "path length 0 of the issuer", hardware: rootCerts, intermediates: certificatesOf(upperCA), ek: upperCA.issueEK(t, public, nil), wantCached: 1, wantClass: hardware},
		chainCase{name: "EK with an unknown critical extension", hardware: rootCerts, intermediates: certificatesOf(unconstrainedCA), ek: ek(withExtension(true, []byte{5, 0}, 1, 2, 3))},
		chainCase{name: "EK with policy constraints", hardware: rootCerts, intermediates: certificatesOf(unconstrainedCA), ek: ek(withExtension(true, constraints, 2, 5, 29, 36)), wantClass: hardware},
		chainCase{name: "EK of its issuer's name", hardware: rootCerts, intermediates: certificatesOf(unconstrainedCA), ek: ek(withSubjectOf(unconstrainedCA)), wantClass: hardware},
		chainCase{name: "EK with a negative serial number", hardware: rootCerts, intermediates: certificatesOf(unconstrainedCA), ek: unconstrainedCA.withSerial(t, ek(nil), 0x80, 1), wantCached: 1, wantClass: hardware},
	)
}

// An EK certificate that is configured as a root must be rejected, even if a configured
// intermediate signed it.
func TestChainCacheRejectsEKConfiguredAsRoot(t *testing.T) {
	root := newTestCA(t, elliptic.P256())
	issuer := root.newIntermediate(t, nil)
	der := issuer.issueEK(t, newFixture(t).tpm.EK.Public(), nil)
	ekCert, err := x509.ParseCertificate(der)
	must.OK(t, err)
	r, err := verify.ParseRoots(hardwareBundle(toPEM(root.certificate, ekCert)), toPEM(issuer.certificate))
	must.OK(t, err)
	_, err = verify.CheckEK(der, nil, r, time.Now())
	wantRule(t, err, attest.RuleEKCertificate)
}

// An intermediate that the host sends and that is not configured must be used even if the cache is
// warm. It must not affect later requests.
func TestUnknownIntermediateBypassesChainCache(t *testing.T) {
	strong := newTestCA(t, elliptic.P256())
	weak := newTestCA(t, elliptic.P256())
	issuer := strong.newIntermediate(t, nil)
	cross := weak.crossSign(t, issuer, nil)
	der := issuer.issueEK(t, newFixture(t).tpm.EK.Public(), nil)
	r, err := verify.ParseRoots(bundlesByClass{
		attest.ClassHardware: toPEM(strong.certificate), attest.ClassVirtual: toPEM(weak.certificate),
	}, toPEM(issuer.certificate))
	must.OK(t, err)
	for _, tc := range []struct {
		sent [][]byte
		want attest.EKClass
	}{
		{nil, attest.ClassHardware},
		{[][]byte{issuer.certificate.Raw}, attest.ClassHardware},
		{[][]byte{cross.Raw}, attest.ClassVirtual},
		{nil, attest.ClassHardware},
	} {
		ek, err := verify.CheckEK(der, tc.sent, r, time.Now())
		wantRule(t, err, "")
		if ek.Class != tc.want {
			t.Errorf("%d sent: class %s, want %s", len(tc.sent), ek.Class, tc.want)
		}
	}
}

// TestChainCacheRespectsValidityPeriods verifies a certificate at different times with one Roots
// value, both sequentially and concurrently. A cached result must not be used even one nanosecond
// outside its validity period.
func TestChainCacheRespectsValidityPeriods(t *testing.T) {
	strong := newTestCA(t, elliptic.P256())
	weak := newTestCA(t, elliptic.P256())
	now := time.Now()
	notBefore := now.Add(time.Hour).Truncate(time.Second)
	notAfter := now.Add(2 * time.Hour).Truncate(time.Second)
	upper := strong.newIntermediate(t, validUntil(notAfter))
	issuer := upper.newIntermediate(t, nil)
	cross := weak.crossSign(t, issuer, validFrom(notBefore))
	der := issuer.issueEK(t, newFixture(t).tpm.EK.Public(), nil)
	r, err := verify.ParseRoots(bundlesByClass{
		attest.ClassVirtual: toPEM(strong.certificate), attest.ClassHardware: toPEM(weak.certificate),
	}, toPEM(upper.certificate, issuer.certificate, cross))
	must.OK(t, err)
	cases := []struct {
		at     time.Time
		cached int
		want   attest.EKClass
	}{
		{now, 1, attest.ClassVirtual}, {notBefore.Add(-1), 1, attest.ClassVirtual}, {notBefore, 2, attest.ClassVirtual},
		{notAfter, 2, attest.ClassVirtual}, {notAfter.Add(1), 2, attest.ClassHardware},
	}
	check := func(n int) {
		tc := cases[n]
		cached, err := r.CountCachedChains(der, tc.at)
		if err != nil || cached != tc.cached {
			t.Errorf("case %d: %d chains (%v), want %d", n, cached, err, tc.cached)
		}
		if ek, err := verify.CheckEK(der, nil, r, tc.at); err != nil || ek.Class != tc.want {
			t.Errorf("case %d: %+v (%v), want %s", n, ek, err, tc.want)
		}
	}
	for a := range cases {
		for b := range cases {
			check(a)
			check(b)
		}
	}
	var wg sync.WaitGroup
	for n := range cases {
		wg.Go(func() {
			for range 10 {
				check(n)
			}
		})
	}
	wg.Wait()
}

// TestChainCacheIsUsedForRealEKs checks that real EK certificates issued by built-in intermediates
// do not fall back to full verification.
func TestChainCacheIsUsedForRealEKs(t *testing.T) {
	now := time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	r := builtinRoots(t)
	for _, name := range []string{"infineon-rsa", "infineon-p256", "stm-rsa", "stm-p256", "google-rsa", "google-p256"} {
		if cached, err := r.CountCachedChains(readRealEK(t, name), now); err != nil || cached != 1 {
			t.Errorf("%s: %d chains (%v)", name, cached, err)
		}
	}
}
