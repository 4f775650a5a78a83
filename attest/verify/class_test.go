// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/asn1"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
)

type bundlesByClass = map[attest.EKClass][]byte

func TestCheckEKReturnsClassOfRoot(t *testing.T) {
	f := newFixture(t)
	der := f.tpm.EKCertificate
	unrelatedRoot := toPEM(newTestCA(t, elliptic.P256()).certificate)
	for _, class := range []attest.EKClass{attest.ClassHardware, attest.ClassFirmware, attest.ClassVirtual} {
		bundles := bundlesByClass{attest.ClassHardware: unrelatedRoot}
		bundles[class] = append([]byte(f.vendor.PEM()), bundles[class]...)
		r, err := verify.ParseRoots(bundles, nil)
		must.OK(t, err)
		ek, err := verify.CheckEK(der, nil, r, time.Now())
		wantRule(t, err, "")
		if ek.Class != class {
			t.Errorf("class %s, want %s", ek.Class, class)
		}
	}
}

// If an issuer chains to roots of several classes, the EK must get the weakest of those classes.
func TestCheckEKSelectsWeakestChain(t *testing.T) {
	f := newFixture(t)
	strong := newTestCA(t, elliptic.P256())
	middle := newTestCA(t, elliptic.P256())
	weak := newTestCA(t, elliptic.P256())
	issuer := strong.newIntermediate(t, nil)
	notAfter := time.Now().Add(2 * time.Hour).Truncate(time.Second)
	shortLived := weak.crossSign(t, issuer, func(x *x509.Certificate) { x.NotAfter = notAfter.Add(-time.Hour) })
	longLived := weak.crossSign(t, issuer, func(x *x509.Certificate) { x.NotAfter = notAfter })
	expired := weak.crossSign(t, issuer, func(x *x509.Certificate) { x.NotAfter = time.Now().Add(-time.Minute) })
	firmwareCross := middle.crossSign(t, issuer, nil)
	der := issuer.issueEK(t, f.tpm.EK.Public(), nil)
	allRoots := bundlesByClass{
		attest.ClassHardware: toPEM(strong.certificate),
		attest.ClassFirmware: toPEM(middle.certificate),
		attest.ClassVirtual:  toPEM(weak.certificate),
	}
	for _, tc := range []struct {
		name  string
		roots bundlesByClass
		sent  []*x509.Certificate
		want  attest.EKClass
	}{
		{"one", allRoots, []*x509.Certificate{issuer.certificate}, attest.ClassHardware},
		{"two", allRoots, []*x509.Certificate{issuer.certificate, firmwareCross}, attest.ClassFirmware},
		{"the weaker one is expired", allRoots, []*x509.Certificate{issuer.certificate, expired}, attest.ClassHardware},
		{"the weaker root is not trusted", bundlesByClass{attest.ClassHardware: allRoots[attest.ClassHardware]}, []*x509.Certificate{issuer.certificate, longLived}, attest.ClassHardware},
		{"four", allRoots, []*x509.Certificate{shortLived, issuer.certificate, firmwareCross, longLived}, attest.ClassVirtual},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var sent [][]byte
			for _, x := range tc.sent {
				sent = append(sent, x.Raw)
			}
			for _, configured := range []bool{false, true} {
				var intermediates []byte
				if configured {
					intermediates = toPEM(tc.sent...)
				}
				r, err := verify.ParseRoots(tc.roots, intermediates)
				must.OK(t, err)
				ek, err := verify.CheckEK(der, sent, r, time.Now())
				wantRule(t, err, "")
				if ek.Class != tc.want {
					t.Errorf("class %s, want %s", ek.Class, tc.want)
				}
				if tc.want == attest.ClassVirtual && !ek.NotAfter.Equal(notAfter) {
					t.Errorf("until %s, want the longer %s", ek.NotAfter, notAfter)
				}
			}
		})
	}
}

func TestCheckEKReturnsChainValidity(t *testing.T) {
	f := newFixture(t)
	root := newTestCA(t, elliptic.P256())
	notBefore := time.Now().Add(-time.Minute).Truncate(time.Second)
	notAfter := time.Now().Add(time.Minute).Truncate(time.Second)
	issuer := root.newIntermediate(t, func(x *x509.Certificate) {
		x.NotBefore = notBefore
		x.NotAfter = notAfter
	})
	der := issuer.issueEK(t, f.tpm.EK.Public(), nil)
	r, err := verify.ParseRoots(bundlesByClass{attest.ClassFirmware: toPEM(root.certificate)}, toPEM(issuer.certificate))
	must.OK(t, err)
	ek, err := verify.CheckEK(der, nil, r, time.Now())
	wantRule(t, err, "")
	if !ek.NotBefore.Equal(notBefore) || !ek.NotAfter.Equal(notAfter) {
		t.Errorf("from %s to %s, want from %s to %s", ek.NotBefore, ek.NotAfter, notBefore, notAfter)
	}
	_, err = verify.CheckEK(der, nil, r, notAfter.Add(time.Second))
	wantRule(t, err, attest.RuleEKCertificate)
}

func TestCheckEKIssuerSerial(t *testing.T) {
	f := newFixture(t)
	ca := newTestCA(t, elliptic.P256())
	r := mustParseRoots(t, string(toPEM(ca.certificate)))
	valid := ca.issueEK(t, f.tpm.EK.Public(), nil)
	for _, octets := range [][]byte{{1}, {0x80, 1}, {0, 0x80, 1}, {0}} {
		ek, err := verify.CheckEK(ca.withSerial(t, valid, octets...), nil, r, time.Now())
		wantRule(t, err, "")
		if want := sha256.Sum256(append(bytes.Clone(ca.certificate.RawSubjectPublicKeyInfo), octets...)); ek.IssuerSerial != want {
			t.Errorf("serial %x: %x, want %x", octets, ek.IssuerSerial, want)
		}
	}
}

// TestCheckEKRejectsSHA1Signatures checks that SHA-1 signatures are rejected on intermediates and EK
// certificates. The signature on a root is not verified, so it may use SHA-1.
func TestCheckEKRejectsSHA1Signatures(t *testing.T) {
	f := newFixture(t)
	root := newTestCA(t, elliptic.P256())
	sha1CA := root.newIntermediate(t, func(x *x509.Certificate) { x.SignatureAlgorithm = x509.ECDSAWithSHA1 })
	der := sha1CA.issueEK(t, f.tpm.EK.Public(), nil)
	for name, tc := range map[string]struct {
		roots, intermediates []byte
		want                 attest.Rule
	}{
		"as an intermediate": {toPEM(root.certificate), toPEM(sha1CA.certificate), attest.RuleEKCertificate},
		"pinned as a root":   {toPEM(sha1CA.certificate), nil, ""},
	} {
		r, err := verify.ParseRoots(hardwareBundle(tc.roots), tc.intermediates)
		must.OK(t, err)
		t.Run(name, func(t *testing.T) {
			_, err := verify.CheckEK(der, nil, r, time.Now())
			wantRule(t, err, tc.want)
		})
	}
	leaf := issueSHA1EK(t, root, f.tpm.EK.Public())
	_, err := verify.CheckEK(leaf, nil, mustParseRoots(t, string(toPEM(root.certificate))), time.Now())
	wantRule(t, err, attest.RuleEKCertificate)
}

// issueSHA1EK returns an EK certificate with a SHA-1 signature.
func issueSHA1EK(t *testing.T, ca *testCA, public any) []byte {
	t.Helper()
	return ca.issueEK(t, public, func(x *x509.Certificate) { x.SignatureAlgorithm = x509.ECDSAWithSHA1 })
}

// P-521 signatures are expensive to verify. An operator may configure a P-521 issuer, but an
// unauthenticated client may not introduce one.
func TestCheckEKWithP521Issuer(t *testing.T) {
	f := newFixture(t)
	root := newTestCA(t, elliptic.P521())
	intermediate := newTestCA(t, elliptic.P521())
	intermediate.certificate = root.crossSign(t, intermediate, nil)
	der := intermediate.issueEK(t, f.tpm.EK.Public(), nil)
	r, err := verify.ParseRoots(hardwareBundle(toPEM(root.certificate)), toPEM(intermediate.certificate))
	must.OK(t, err)
	_, err = verify.CheckEK(der, nil, r, time.Now())
	wantRule(t, err, "")
	_, err = verify.CheckEK(der, [][]byte{intermediate.certificate.Raw}, r, time.Now()) // the host may send an intermediate that is already configured
	wantRule(t, err, "")
	_, err = verify.CheckEK(der, [][]byte{intermediate.certificate.Raw}, mustParseRoots(t, string(toPEM(root.certificate))), time.Now())
	wantRule(t, err, attest.RuleEKCertificate)
}

func TestParseRootsByClass(t *testing.T) {
	a := newTestCA(t, elliptic.P256())
	b := newTestCA(t, elliptic.P256())
	pemA := toPEM(a.certificate)
	pemB := toPEM(b.certificate)
	sameKeyAsA := a.issue(t, a.template(t), a.key.Public()) // the same key with a different subject
	smallKey, err := rsa.GenerateKey(rand.Reader, 1024)
	must.OK(t, err)
	weak := toPEM(b.issue(t, b.template(t), smallKey.Public()))
	for _, tc := range []struct {
		name          string
		roots         bundlesByClass
		intermediates []byte
		wantOK        bool
	}{
		{"none", nil, nil, true},
		{"three classes", bundlesByClass{attest.ClassHardware: pemA, attest.ClassFirmware: pemB, attest.ClassVirtual: nil}, nil, true},
		{"twice in one class", bundlesByClass{attest.ClassHardware: toPEM(a.certificate, a.certificate)}, nil, true},
		{"root that is an intermediate too", bundlesByClass{attest.ClassHardware: pemA}, pemA, true},
		{"in two classes", bundlesByClass{attest.ClassHardware: pemA, attest.ClassVirtual: pemA}, nil, false},
		{"the same key in two classes", bundlesByClass{attest.ClassHardware: pemA, attest.ClassFirmware: toPEM(sameKeyAsA)}, nil, false},
		{"class uncertified", bundlesByClass{attest.ClassUncertified: pemA}, nil, false},
		{"class unknown", bundlesByClass{"Hardware": nil}, nil, false},
		{"weak root", bundlesByClass{attest.ClassHardware: weak}, nil, false},
		{"weak intermediate", bundlesByClass{attest.ClassHardware: pemA}, weak, false},
	} {
		r, err := verify.ParseRoots(tc.roots, tc.intermediates)
		if (err == nil) != tc.wantOK || (r == nil) == tc.wantOK {
			t.Errorf("%s: %v, %v", tc.name, r, err)
		}
	}
}

func TestCheckEKPublic(t *testing.T) {
	f := newFixture(t)
	marshalKey := func(public any) []byte {
		der, err := x509.MarshalPKIXPublicKey(public)
		must.OK(t, err)
		return der
	}
	newECKey := func(curve elliptic.Curve) []byte {
		k, err := ecdsa.GenerateKey(curve, rand.Reader)
		must.OK(t, err)
		return marshalKey(k.Public())
	}
	rsa1024, err := rsa.GenerateKey(rand.Reader, 1024)
	must.OK(t, err)
	ed25519Key, _, err := ed25519.GenerateKey(rand.Reader)
	must.OK(t, err)
	valid := marshalKey(f.tpm.EK.Public())
	p256 := newECKey(elliptic.P256())
	offCurve := append([]byte{}, p256...)
	offCurve[len(offCurve)-1] ^= 1
	for _, tc := range []struct {
		name string
		spki []byte
		want attest.Rule
	}{
		{"RSA-2048", valid, ""},
		{"P-256", p256, ""},
		{"P-384", newECKey(elliptic.P384()), ""},
		{"P-521", newECKey(elliptic.P521()), attest.RuleEKWeak},
		{"RSA-1024", marshalKey(rsa1024.Public()), attest.RuleEKWeak},
		{"exponent 3", marshalKey(&rsa.PublicKey{N: f.tpm.EK.N, E: 3}), attest.RuleEKWeak},
		{"ROCA", marshalKey(&rsa.PublicKey{N: rocaModulus(t), E: 65537}), attest.RuleEKWeak},
		{"Ed25519", marshalKey(ed25519Key), attest.RuleEKWeak},
		{"absent", nil, attest.RuleSyntax},
		{"a certificate", f.tpm.EKCertificate, attest.RuleSyntax},
		{"trailing byte", append(append([]byte{}, valid...), 0), attest.RuleSyntax},
		{"another encoding", appendNullField(t, valid), attest.RuleSyntax},
		{"off the curve", offCurve, attest.RuleSyntax},
		{"too large", make([]byte, 1<<10+1), attest.RuleSize},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ek, err := verify.CheckEKPublic(tc.spki)
			wantRule(t, err, tc.want)
			if (ek == nil) != (tc.want != "") {
				t.Fatalf("EK %v with %v", ek, err)
			}
			if ek == nil {
				return
			}
			if id, err := attest.NewTPMID(ek.Key); err != nil || id != ek.TPMID || ek.Class != attest.ClassUncertified || ek.Public == nil {
				t.Errorf("%+v, TPM ID %s (%v)", ek, id, err)
			}
		})
	}
}

// appendNullField returns a non-canonical encoding of spki with an extra NULL field at the end. The
// result still parses as the same key, because the parser ignores trailing fields.
func appendNullField(t *testing.T, spki []byte) []byte {
	t.Helper()
	var fields []asn1.RawValue
	_, err := asn1.Unmarshal(spki, &fields)
	must.OK(t, err)
	der, err := asn1.Marshal(append(fields, asn1.NullRawValue))
	must.OK(t, err)
	if _, err := x509.ParsePKIXPublicKey(der); err != nil {
		t.Fatalf("test input does not parse: %v", err)
	}
	return der
}

// FuzzEKPublic checks that CheckEKPublic accepts only the canonical encoding of a key.
func FuzzEKPublic(f *testing.F) {
	fix := newFixture(f)
	for _, k := range []any{fix.tpm.EK.Public(), fix.tpm.AK.Key()} {
		spki, err := x509.MarshalPKIXPublicKey(k)
		must.OK(f, err)
		f.Add(spki)
	}
	f.Fuzz(func(t *testing.T, spki []byte) {
		ek, err := verify.CheckEKPublic(spki)
		wantNilOrRefusal(t, err)
		if err != nil {
			return
		}
		if reencoded, err := x509.MarshalPKIXPublicKey(ek.Key); err != nil || string(reencoded) != string(spki) {
			t.Fatalf("%x became %x (%v)", spki, reencoded, err)
		}
	})
}
