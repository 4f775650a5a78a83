// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"math/big"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// TestCheckEKAcceptsSWTPMCertificates checks that swtpm's EK certificates are accepted, and that
// the TPM can activate a credential for the certified key.
func TestCheckEKAcceptsSWTPMCertificates(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	tpm := tpmsim.Start(t)
	ca := tpmsim.TestCA(t)
	trustedRoots, err := verify.ParseRoots(hardwareBundle(ca.PEM()), nil)
	must.OK(t, err)
	for name, device := range map[string]*provertest.Device{
		"RSA-2048": provertest.RSA(t, tpm),
		"P-384":    provertest.P384(t, tpm),
	} {
		t.Run(name, func(t *testing.T) {
			ek, err := verify.CheckEK(device.EKCertificate, nil, trustedRoots, time.Now())
			wantRule(t, err, "")
			if ek.Certificate != sha256.Sum256(device.EKCertificate) {
				t.Error("certificate hash is not over the DER in NV")
			}
			if id, err := attest.NewTPMID(ek.Key); err != nil || id != ek.TPMID {
				t.Errorf("TPM ID %s, want %s (%v)", ek.TPMID, id, err)
			}
			secret := []byte("0123456789abcdef0123456789abcdef")
			c, err := verify.Credential(rand.Reader, ek, device.AK, secret)
			must.OK(t, err)
			if got := device.Unwrap(t, c); !bytes.Equal(got, secret) {
				t.Errorf("TPM unwraps %x", got)
			}
		})
	}
}

// swtpm does not provision a certificate for a P-256 EK, so this test creates the key from the
// standard template and gets a certificate from the test CA.
func TestCredentialActivatesWithP256EK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	ca := tpmsim.TestCA(t)
	device := provertest.P256(t, tpmsim.Start(t), ca.Issue)
	trustedRoots, err := verify.ParseRoots(hardwareBundle(ca.PEM()), nil)
	must.OK(t, err)
	ek, err := verify.CheckEK(device.EKCertificate, nil, trustedRoots, time.Now())
	wantRule(t, err, "")
	secret := []byte("0123456789abcdef0123456789abcdef")
	c, err := verify.Credential(rand.Reader, ek, device.AK, secret)
	must.OK(t, err)
	if got := device.Unwrap(t, c); !bytes.Equal(got, secret) {
		t.Errorf("TPM unwraps %x", got)
	}
}

func TestCheckEKAcceptsNVHeaderAndPadding(t *testing.T) {
	f := newFixture(t)
	der := f.tpm.EKCertificate
	withHeader := append([]byte{0x10, 0x01, 0x00, byte(len(der) >> 8), byte(len(der))}, der...)
	for name, nv := range map[string][]byte{
		"DER":            der,
		"trailing zeros": append(bytes.Clone(der), make([]byte, 500)...),
		"trailing 0xff":  append(bytes.Clone(der), bytes.Repeat([]byte{0xff}, 500)...),
		"NV header":      withHeader,
		"OCTET STRING":   append([]byte{0x04, 0x82, byte(len(der) >> 8), byte(len(der))}, der...),
	} {
		t.Run(name, func(t *testing.T) {
			ek, err := verify.CheckEK(nv, nil, mustParseRoots(t, f.vendor.PEM()), time.Now())
			wantRule(t, err, "")
			if ek.Certificate != sha256.Sum256(der) {
				t.Error("certificate hash depends on padding")
			}
		})
	}
}

// Each case in this test changes one property of a valid certificate.
func TestCheckEKRejectsInvalidCertificates(t *testing.T) {
	f := newFixture(t)
	public := f.tpm.EK.Public()
	rsa3072, err := rsa.GenerateKey(rand.Reader, 3072)
	must.OK(t, err)
	p521, err := ecdsa.GenerateKey(elliptic.P521(), rand.Reader)
	must.OK(t, err)
	mutatedCert := func(mutate func(*x509.Certificate)) []byte { return f.vendor.Certify(t, public, mutate) }
	unknownExtension := func(critical bool) func(*x509.Certificate) {
		return func(x *x509.Certificate) {
			x.ExtraExtensions = append(x.ExtraExtensions, pkix.Extension{Id: asn1.ObjectIdentifier{1, 2, 3}, Critical: critical, Value: []byte{5, 0}})
		}
	}
	for _, tc := range []struct {
		name string
		der  []byte
		want attest.Rule
	}{
		{"good", mutatedCert(nil), ""},
		{"unknown extension, not critical", mutatedCert(unknownExtension(false)), ""},
		{"unknown extension, critical", mutatedCert(unknownExtension(true)), attest.RuleEKCertificate},
		{"absent", nil, attest.RuleEKCertificate},
		{"too large", make([]byte, attest.MaxCertificate+1), attest.RuleSize},
		{"malformed", []byte{0x30, 0x82, 0xff, 0xff, 0x02}, attest.RuleEKCertificate},
		{"cut", f.tpm.EKCertificate[:len(f.tpm.EKCertificate)-1], attest.RuleEKCertificate},
		{"NV header that lies", []byte{0x10, 0x01, 0x00, 0xff, 0xff, 0x30}, attest.RuleEKCertificate},
		{"tampered signature", flipBit(f.tpm.EKCertificate, -1), attest.RuleEKCertificate},
		{"self-signed", provertest.SelfSign(t, f.tpm.EK), attest.RuleEKCertificate},
		{"foreign root", provertest.NewVendor(t).Certify(t, public, nil), attest.RuleEKCertificate},
		{"expired before it became valid", mutatedCert(func(x *x509.Certificate) { x.NotAfter = x.NotBefore.Add(-time.Minute) }), attest.RuleEKCertificate},
		{"not yet valid", mutatedCert(func(x *x509.Certificate) { x.NotBefore = time.Now().Add(time.Minute) }), attest.RuleEKCertificate},
		{"no TCG EKU", mutatedCert(func(x *x509.Certificate) { x.UnknownExtKeyUsage = nil }), attest.RuleEKCertificate},
		{"server certificate", mutatedCert(func(x *x509.Certificate) {
			x.UnknownExtKeyUsage = nil
			x.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
		}), attest.RuleEKCertificate},
		{"CA", mutatedCert(func(x *x509.Certificate) { x.IsCA = true; x.KeyUsage |= x509.KeyUsageCertSign }), attest.RuleEKCertificate},
		{"no subjectAltName", mutatedCert(func(x *x509.Certificate) { x.ExtraExtensions = nil }), attest.RuleEKCertificate},
		{"no basic constraints", mutatedCert(func(x *x509.Certificate) { x.BasicConstraintsValid = false }), attest.RuleEKCertificate},
		{"signing key usage", mutatedCert(func(x *x509.Certificate) { x.KeyUsage = x509.KeyUsageDigitalSignature }), attest.RuleEKCertificate},
		{"RSA-3072", f.vendor.Certify(t, rsa3072.Public(), nil), attest.RuleEKWeak},
		{"exponent 3", f.vendor.Certify(t, &rsa.PublicKey{N: f.tpm.EK.N, E: 3}, nil), attest.RuleEKWeak},
		{"P-521", f.vendor.Certify(t, p521.Public(), nil), attest.RuleEKWeak},
		{"ROCA", f.vendor.Certify(t, &rsa.PublicKey{N: rocaModulus(t), E: 65537}, nil), attest.RuleEKWeak},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ek, err := verify.CheckEK(tc.der, nil, mustParseRoots(t, f.vendor.PEM()), time.Now())
			wantRule(t, err, tc.want)
			if (ek == nil) != (tc.want != "") {
				t.Errorf("EK %v with %v", ek, err)
			}
		})
	}
}

func TestCheckEKUsesGivenTime(t *testing.T) {
	f := newFixture(t)
	trustedRoots := must.Get(verify.ParseRoots(bundlesByClass{attest.ClassVirtual: []byte(f.vendor.PEM())}, nil))(t)
	_, err := verify.CheckEK(f.tpm.EKCertificate, nil, trustedRoots, time.Now().Add(48*time.Hour))
	wantRule(t, err, attest.RuleEKCertificate)
	_, err = verify.CheckEK(f.tpm.EKCertificate, nil, trustedRoots, time.Now().Add(-48*time.Hour))
	wantRule(t, err, attest.RuleEKCertificate)
}

func TestCheckEKFailsWithoutRoots(t *testing.T) {
	f := newFixture(t)
	for _, r := range []*verify.Roots{nil, {}, mustParseRoots(t, "")} {
		_, err := verify.CheckEK(f.tpm.EKCertificate, nil, r, time.Now())
		wantRule(t, err, attest.RuleEKCertificate)
	}
}

// An EK certificate that is configured as its own root has not been certified by any vendor, so it
// must be rejected.
func TestCheckEKRejectsEKConfiguredAsRoot(t *testing.T) {
	f := newFixture(t)
	certificate, err := x509.ParseCertificate(f.tpm.EKCertificate)
	must.OK(t, err)
	ekAsVendor := &provertest.Vendor{Vendor: &attacker.Vendor{Certificate: certificate}}
	_, err = verify.CheckEK(f.tpm.EKCertificate, nil, mustParseRoots(t, ekAsVendor.PEM()), time.Now())
	wantRule(t, err, attest.RuleEKCertificate)
}

func TestCheckEKIntermediates(t *testing.T) {
	f := newFixture(t)
	cas := []*provertest.Vendor{f.vendor}
	for range 6 {
		cas = append(cas, cas[len(cas)-1].Intermediate(t))
	}
	certify := func(depth int) []byte { return cas[depth].Certify(t, f.tpm.EK.Public(), nil) }
	derRange := func(from, to int) (list [][]byte) {
		for _, v := range cas[from : to+1] {
			list = append(list, v.Certificate.Raw)
		}
		return list
	}
	var intermediatesPEM string
	for _, v := range cas[1:] {
		intermediatesPEM += v.PEM()
	}
	configured, err := verify.ParseRoots(hardwareBundle([]byte(f.vendor.PEM())), []byte(intermediatesPEM))
	must.OK(t, err)
	rootOnly := mustParseRoots(t, f.vendor.PEM())
	for _, tc := range []struct {
		name  string
		ek    []byte
		sent  [][]byte
		roots *verify.Roots
		want  attest.Rule
	}{
		{"sent", certify(1), derRange(1, 1), rootOnly, ""},
		{"five sent", certify(5), derRange(1, 5), rootOnly, ""},
		{"configured", certify(5), nil, configured, ""},
		{"the lower ones sent, as Intel's firmware TPMs have them", certify(5), derRange(3, 5), configured, ""},
		{"half sent, half configured", certify(2), derRange(2, 2), configured, ""},
		{"missing", certify(1), nil, rootOnly, attest.RuleEKCertificate},
		{"one of two missing", certify(2), derRange(2, 2), rootOnly, attest.RuleEKCertificate},
		{"six sent", certify(6), derRange(1, 6), rootOnly, attest.RuleSize},
		{"chain too long", certify(6), nil, configured, attest.RuleEKCertificate},
		{"a root that was sent is no root", provertest.NewVendor(t).Certify(t, f.tpm.EK.Public(), nil), derRange(0, 0), rootOnly, attest.RuleEKCertificate},
		{"too large", certify(1), [][]byte{make([]byte, attest.MaxCertificate+1)}, rootOnly, attest.RuleSize},
		{"malformed", certify(1), [][]byte{{0x30, 1}}, rootOnly, attest.RuleEKCertificate},
		{"weak key", certify(1), append(derRange(1, 1), newWeakIntermediate(t)), rootOnly, attest.RuleEKCertificate},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, err := verify.CheckEK(tc.ek, tc.sent, tc.roots, time.Now())
			wantRule(t, err, tc.want)
		})
	}
}

// In one of Intel's EK certificates, the issuer name lacks a space that the issuing CA's subject
// has.
func TestCheckEKNormalizesIssuerWhitespace(t *testing.T) {
	f := newFixture(t)
	root := newTestCA(t, elliptic.P256())
	subject := func(name string) func(*x509.Certificate) {
		return func(x *x509.Certificate) { x.Subject = pkix.Name{CommonName: name, Organization: []string{"a vendor"}} }
	}
	issuer := root.newIntermediate(t, subject("EK intermediate  pid:7"))
	for name, want := range map[string]attest.Rule{
		"EK intermediate  pid:7": "", "EK intermediate pid:7": "", " EK intermediate pid:7 ": "",
		"EK intermediate pid: 7": attest.RuleEKCertificate, "EK intermediate": attest.RuleEKCertificate,
	} {
		alias := *issuer
		alias.certificate = root.crossSign(t, issuer, subject(name))
		impostor := *newTestCA(t, elliptic.P256())
		impostor.certificate = alias.certificate
		for _, sent := range [][][]byte{nil, {issuer.certificate.Raw}} {
			r, err := verify.ParseRoots(hardwareBundle(toPEM(root.certificate)), toPEM(issuer.certificate))
			must.OK(t, err)
			_, err = verify.CheckEK(alias.issueEK(t, f.tpm.EK.Public(), nil), sent, r, time.Now())
			wantRule(t, err, want)
			template := provertest.EKTemplate(t, f.tpm.EK.Public())
			der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: alias.certificate.Subject}, f.tpm.EK.Public(), impostor.key)
			must.OK(t, err)
			_, err = verify.CheckEK(der, sent, r, time.Now())
			wantRule(t, err, attest.RuleEKCertificate)
		}
	}
}

func TestParseRoots(t *testing.T) {
	f := newFixture(t)
	valid := f.vendor.PEM()
	for _, tc := range []struct {
		name, roots string
		valid       bool
	}{
		{"empty", "", true},
		{"one", valid, true},
		{"two with text before each", "Vendor root\n" + valid + "Vendor root 2\n" + valid, true},
		{"trailing text", valid + "rest", false},
		{"no PEM", "rest", false},
		{"key", "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n", false},
		{"damaged before a good one", strings.Replace(valid, "MII", "M*I", 1) + valid, false},
		{"cut before a good one", valid[:200] + "\n" + valid, false},
		{"without BEGIN before a good one", valid[20:] + valid, false},
		{"not a certificate", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", false},
	} {
		for _, bundles := range [][2]string{{tc.roots, ""}, {"", tc.roots}} {
			_, err := verify.ParseRoots(hardwareBundle([]byte(bundles[0])), []byte(bundles[1]))
			if (err == nil) != tc.valid {
				t.Errorf("%s: %v", tc.name, err)
			}
		}
	}
}

func flipBit(b []byte, i int) []byte {
	b = bytes.Clone(b)
	if i < 0 {
		i += len(b)
	}
	b[i] ^= 1
	return b
}

func newWeakIntermediate(t *testing.T) []byte {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 1024)
	must.OK(t, err)
	return provertest.SelfSign(t, crypto.Signer(key))
}

// rocaModulus generates a modulus in the same way as the flawed ROCA generator. Both primes have
// the form k·M + (65537^a mod M), where M is the product of the first 126 primes.
func rocaModulus(t testing.TB) *big.Int {
	t.Helper()
	m := big.NewInt(1)
	for n, numPrimes := int64(2), 0; numPrimes < 126; n++ {
		if big.NewInt(n).ProbablyPrime(0) {
			m.Mul(m, big.NewInt(n))
			numPrimes++
		}
	}
	for {
		n := new(big.Int).Mul(rocaPrime(t, m), rocaPrime(t, m))
		if n.BitLen() == 2048 {
			return n
		}
	}
}

func rocaPrime(t testing.TB, m *big.Int) *big.Int {
	t.Helper()
	for {
		a, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 64))
		must.OK(t, err)
		p := new(big.Int).Exp(big.NewInt(65537), a, m)
		k, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), uint(1024-m.BitLen())))
		must.OK(t, err)
		p.Add(p, k.Mul(k, m))
		if p.BitLen() == 1024 && p.ProbablyPrime(4) {
			return p
		}
	}
}
