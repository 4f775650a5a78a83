// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"strings"
	"testing"
	"time"

	ekattest "github.com/google/go-attestation/attest"
	ekx509 "github.com/google/go-attestation/x509"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
)

// goAttestationAccepts reports whether go-attestation considers der a well-formed EK certificate.
func goAttestationAccepts(der []byte) bool {
	c, err := ekattest.ParseEKCertificate(der)
	if err != nil {
		return false
	}
	ek, err := ekx509.ToEKCertificate(c)
	return err == nil && ek.HasEkcExtendedKeyUsage
}

// TestCheckEKHandlesVendorQuirks checks that CheckEK accepts the quirks of real EK certificates,
// but rejects similar defects. Each case also records whether go-attestation accepts the
// certificate. Where only CheckEK accepts it, the leniency is deliberate.
func TestCheckEKHandlesVendorQuirks(t *testing.T) {
	fix := newFixture(t)
	ca := newTestCA(t, elliptic.P256())
	public := fix.tpm.EK.Public()
	valid := ca.issueEK(t, public, nil)
	withExtensions := func(e ...pkix.Extension) []byte {
		return ca.issueEK(t, public, func(x *x509.Certificate) { x.ExtraExtensions = e })
	}
	withSAN := func(names ...asn1.RawValue) []byte { return withExtensions(subjectAltName(t, true, names...)) }
	fullName := directoryName(t, tpmManufacturer, tpmModel, tpmVersion)
	organization := attribute{asn1.ObjectIdentifier{2, 5, 4, 10}, "a vendor"}
	numericManufacturer := attribute{asn1.ObjectIdentifier{2, 23, 133, 2, 1}, 7}
	dns := asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 2, Bytes: []byte("spire")}
	singleRDNName := fullName
	singleRDNName.Bytes = marshalSingleRDN(t, tpmManufacturer, tpmModel, tpmVersion)
	nonCriticalConstraints := ca.issueEK(t, public, func(x *x509.Certificate) {
		x.BasicConstraintsValid = false
		x.ExtraExtensions = append(x.ExtraExtensions, pkix.Extension{Id: asn1.ObjectIdentifier{2, 5, 29, 19}, Value: []byte{0x30, 0}})
	})
	nonCriticalUsage := ca.issueEK(t, public, func(x *x509.Certificate) {
		x.KeyUsage = 0
		x.ExtraExtensions = append(x.ExtraExtensions, pkix.Extension{Id: asn1.ObjectIdentifier{2, 5, 29, 15}, Value: []byte{3, 2, 5, 0x20}})
	})
	// tamperSerial returns a certificate whose serial number was changed after signing.
	tamperSerial := func(first byte) []byte {
		der := ca.withSerial(t, valid, 1, 2, 3)
		der[bytes.Index(der, []byte{asn1.TagInteger, 3, 1, 2, 3})+2] = first
		return der
	}
	p256, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	withUsage := func(key any, u x509.KeyUsage) []byte {
		return ca.issueEK(t, key, func(x *x509.Certificate) { x.KeyUsage = u })
	}
	for _, tc := range []struct {
		name            string
		der             []byte
		want            attest.Rule
		goAttestationOK bool
	}{
		{"good", valid, "", true},
		{"negative serial number", ca.withSerial(t, valid, 0x80, 1, 2, 3), "", false},
		{"serial number -1", ca.withSerial(t, valid, 0xff), "", false},
		{"negative serial number of 20 octets", ca.withSerial(t, valid, bytes.Repeat([]byte{0xaa}, 20)...), "", false},
		{"negative serial number, padded", append(ca.withSerial(t, valid, 0x80, 1), 0xff, 0xff), "", false},
		{"negative serial number not in DER", ca.withSerial(t, valid, 0xff, 0xff, 1), attest.RuleEKCertificate, false},
		{"negative serial number, tampered signature", flipBit(ca.withSerial(t, valid, 0x80, 1), -1), attest.RuleEKCertificate, false},
		{"negative serial number by another issuer", newTestCA(t, elliptic.P256()).withSerial(t, valid, 0x80, 1), attest.RuleEKCertificate, false},
		{"serial number made negative afterwards", tamperSerial(0x81), attest.RuleEKCertificate, false},
		{"serial number with a superfluous zero, as Nuvoton has it", ca.withSerial(t, valid, 0, 0x19, 1), "", false},
		{"serial number 0 of two octets", ca.withSerial(t, valid, 0, 0), "", false},
		{"superfluous zero, tampered signature", flipBit(ca.withSerial(t, valid, 0, 0x19), -1), attest.RuleEKCertificate, false},
		{"superfluous zero written afterwards", tamperSerial(0), attest.RuleEKCertificate, false},
		{"serial number 0", ca.withSerial(t, valid, 0), "", false},
		{"serial number empty", ca.withSerial(t, valid), attest.RuleEKCertificate, false},
		{"serial number not an integer", ca.resign(t, valid, func(f []asn1.RawValue) []asn1.RawValue {
			f[fieldSerial] = asn1.RawValue{Tag: asn1.TagOctetString, Bytes: []byte{1}}
			return f
		}), attest.RuleEKCertificate, false},
		{"version 1", ca.resign(t, valid, func(f []asn1.RawValue) []asn1.RawValue {
			return f[fieldSerial:fieldExtensions]
		}), attest.RuleEKCertificate, false},
		{"no issuer", ca.resign(t, valid, func(f []asn1.RawValue) []asn1.RawValue {
			f[fieldIssuer] = asn1.RawValue{FullBytes: []byte{0x30, 0}}
			return f
		}), attest.RuleEKCertificate, false},
		{"key marked for RSAES-OAEP only", ca.resign(t, valid, markKeyAsOAEP(t)), attest.RuleEKCertificate, false},
		{"basic constraints not critical", nonCriticalConstraints, "", false},
		{"key usage not critical", nonCriticalUsage, "", false},
		{"RSA for key agreement, as Microsoft Pluton has it", withUsage(public, x509.KeyUsageKeyAgreement), "", false},
		{"RSA for signatures", withUsage(public, x509.KeyUsageDigitalSignature), attest.RuleEKCertificate, false},
		{"P-256 for key agreement", withUsage(p256.Public(), x509.KeyUsageKeyAgreement), "", true},
		{"P-256 for key encipherment, as Intel has it", withUsage(p256.Public(), x509.KeyUsageKeyEncipherment), "", false},
		{"P-256 for signatures", withUsage(p256.Public(), x509.KeyUsageDigitalSignature), attest.RuleEKCertificate, false},
		{"subjectAltName not critical", withExtensions(subjectAltName(t, false, fullName)), "", false},
		{"attributes in one RDN", withSAN(singleRDNName), "", true},
		{"attribute of another type", withSAN(directoryName(t, organization, tpmManufacturer, tpmModel, tpmVersion)), "", false},
		{"a DNS name too", withSAN(dns, fullName), "", false},
		{"no TPM in subjectAltName", withSAN(dns), attest.RuleEKCertificate, false},
		{"no manufacturer", withSAN(directoryName(t, tpmModel, tpmVersion)), attest.RuleEKCertificate, false},
		{"no model", withSAN(directoryName(t, tpmManufacturer, tpmVersion)), attest.RuleEKCertificate, false},
		{"no version", withSAN(directoryName(t, tpmManufacturer, tpmModel)), attest.RuleEKCertificate, false},
		{"two TPMs", withSAN(fullName, fullName), attest.RuleEKCertificate, false},
		{"two models", withSAN(directoryName(t, tpmManufacturer, tpmModel, tpmModel, tpmVersion)), attest.RuleEKCertificate, true},
		{"manufacturer a number", withSAN(directoryName(t, numericManufacturer, tpmModel, tpmVersion)), attest.RuleEKCertificate, true},
		{"subjectAltName malformed", withExtensions(pkix.Extension{Id: asn1.ObjectIdentifier{2, 5, 29, 17}, Critical: true, Value: []byte{0x30, 5, 0xa4, 1}}), attest.RuleEKCertificate, false},
		{"signs certificates", ca.issueEK(t, public, func(x *x509.Certificate) { x.KeyUsage |= x509.KeyUsageCertSign }), attest.RuleEKCertificate, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ek, err := verify.CheckEK(tc.der, nil, mustParseRoots(t, string(toPEM(ca.certificate))), time.Now())
			wantRule(t, err, tc.want)
			if (ek == nil) != (tc.want != "") {
				t.Errorf("EK %v with %v", ek, err)
			}
			if got := goAttestationAccepts(tc.der); got != tc.goAttestationOK {
				t.Errorf("go-attestation says %v, want %v", got, tc.goAttestationOK)
			}
		})
	}
}

// crypto/x509 would report only an unhandled critical extension.
func TestCheckEKNamesFaultOfCriticalSubjectAltName(t *testing.T) {
	ca := newTestCA(t, elliptic.P256())
	withoutModel := subjectAltName(t, true, directoryName(t, tpmManufacturer, tpmVersion))
	der := ca.issueEK(t, newFixture(t).tpm.EK.Public(), func(x *x509.Certificate) { x.ExtraExtensions = []pkix.Extension{withoutModel} })
	_, err := verify.CheckEK(der, nil, mustParseRoots(t, string(toPEM(ca.certificate))), time.Now())
	if err == nil || !strings.Contains(err.Error(), "subjectAltName") {
		t.Errorf("got %v", err)
	}
}

func marshalSingleRDN(t *testing.T, attributes ...attribute) []byte {
	t.Helper()
	var set []byte
	for _, a := range attributes {
		der, err := asn1.Marshal(a)
		must.OK(t, err)
		set = append(set, der...)
	}
	der, err := asn1.Marshal([]asn1.RawValue{{Tag: asn1.TagSet, IsCompound: true, Bytes: set}})
	must.OK(t, err)
	return der
}

// markKeyAsOAEP returns a function that changes the algorithm of a certificate's RSA key to
// id-RSAES-OAEP, which crypto/x509 does not support.
func markKeyAsOAEP(t *testing.T) func([]asn1.RawValue) []asn1.RawValue {
	return func(f []asn1.RawValue) []asn1.RawValue {
		var key struct {
			Algorithm pkix.AlgorithmIdentifier
			Key       asn1.BitString
		}
		_, err := asn1.Unmarshal(f[fieldPublicKey].FullBytes, &key)
		must.OK(t, err)
		key.Algorithm.Algorithm = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 1, 7}
		der, err := asn1.Marshal(key)
		must.OK(t, err)
		f[fieldPublicKey] = asn1.RawValue{FullBytes: der}
		return f
	}
}

// TestCheckEKSanitizesTPMAttributes checks that strings from a certificate are decoded and
// truncated, and contain no terminal control characters.
func TestCheckEKSanitizesTPMAttributes(t *testing.T) {
	f := newFixture(t)
	ca := newTestCA(t, elliptic.P256())
	longValue := string(bytes.Repeat([]byte("é"), 200))
	for _, tc := range []struct {
		manufacturer, model, version string
		want                         [3]string
	}{
		{"id:53544D20", "ST33HTPHAHD4", "id:00010102", [3]string{"STM", "ST33HTPHAHD4", "00010102"}},
		{"id:49465800", "SLB 9670 TPM2.0", "id:073F", [3]string{"IFX", "SLB 9670 TPM2.0", "073f"}},
		{"id:00001014", "swtpm", "7.2", [3]string{"id:00001014", "swtpm", "7.2"}},
		{"id:1B5B324A", "m", "v", [3]string{"id:1B5B324A", "m", "v"}},
		{"STM", "a\x1b[2J\nb", "id:xy", [3]string{"STM", "a\ufffd[2J\ufffdb", "id:xy"}},
		{"id:5354", longValue, longValue, [3]string{"id:5354", longValue[:128], longValue[:128]}},
	} {
		manufacturer := tpmManufacturer
		model := tpmModel
		version := tpmVersion
		manufacturer.Value = tc.manufacturer
		model.Value = tc.model
		version.Value = tc.version
		der := ca.issueEK(t, f.tpm.EK.Public(), func(x *x509.Certificate) {
			x.ExtraExtensions = []pkix.Extension{subjectAltName(t, true, directoryName(t, manufacturer, model, version))}
			x.Subject.CommonName = "board\x07 1"
		})
		ek, err := verify.CheckEK(der, nil, mustParseRoots(t, string(toPEM(ca.certificate))), time.Now())
		wantRule(t, err, "")
		if got := [3]string{ek.Manufacturer, ek.Model, ek.Firmware}; got != tc.want {
			t.Errorf("%q, want %q", got, tc.want)
		}
		if ek.Subject != "CN=board\ufffd 1" {
			t.Errorf("subject %q", ek.Subject)
		}
	}
}

// CertificateTPM must return the TPM ID even if crypto/x509 rejects the certificate's serial
// number.
func TestCertificateTPMAcceptsNegativeSerial(t *testing.T) {
	ca := newTestCA(t, elliptic.P256())
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	want, err := attest.NewTPMID(key.Public())
	must.OK(t, err)
	valid := ca.issueEK(t, key.Public(), func(*x509.Certificate) {})
	for name, der := range map[string][]byte{"positive": valid, "negative": ca.withSerial(t, valid, 0x80, 1, 2, 3), "padded": append(ca.withSerial(t, valid, 0x80, 1), 0xff)} {
		if id, err := verify.CertificateTPM(der); id != want || err != nil {
			t.Errorf("%s: %s, %v, want %s", name, id, err, want)
		}
	}
	if id, err := verify.CertificateTPM([]byte("AAAA")); id != "" || err == nil {
		t.Errorf("no certificate: %q, %v", id, err)
	}
}

// Only certificates under Google's Confidential VM root may omit the TPM's name and the extended
// key usage. A different CA that copies Google's name must not get that exemption.
func TestCheckEKRejectsGoogleCAImpostor(t *testing.T) {
	f := newFixture(t)
	ca := newTestCA(t, elliptic.P256())
	googleIssuer := mustParseCertificate(t, readRealEK(t, "google-confidential-rsa")).Issuer
	impostor := ca.newIntermediate(t, func(x *x509.Certificate) { x.Subject = googleIssuer })
	der := impostor.issueEK(t, f.tpm.EK.Public(), func(x *x509.Certificate) {
		x.UnknownExtKeyUsage = nil
		x.ExtraExtensions = nil
	})
	r, err := verify.ParseRoots(bundlesByClass{attest.ClassVirtual: toPEM(ca.certificate)}, toPEM(impostor.certificate))
	must.OK(t, err)
	_, err = verify.CheckEK(der, nil, r, time.Now())
	wantRule(t, err, attest.RuleEKCertificate)
	if err != nil && !strings.Contains(err.Error(), "lacks the extended key usage tcg-kp-EKCertificate") {
		t.Error(err)
	}
}

// If a host sends an AK certificate instead of its EK certificate, the refusal must point that out.
func TestCheckEKRecognizesAKCertificate(t *testing.T) {
	f := newFixture(t)
	ca := newTestCA(t, elliptic.P256())
	for name, mutate := range map[string]func(*x509.Certificate){
		"by its extended key usage": func(x *x509.Certificate) {
			x.UnknownExtKeyUsage = []asn1.ObjectIdentifier{{2, 23, 133, 8, 3}}
		},
		"as Windows has it": func(x *x509.Certificate) {
			x.KeyUsage = x509.KeyUsageDigitalSignature
			x.BasicConstraintsValid = false
			x.UnknownExtKeyUsage = []asn1.ObjectIdentifier{{1, 3, 6, 1, 4, 1, 311, 21, 36}, {2, 23, 133, 8, 3}}
		},
		"by its key usage": func(x *x509.Certificate) {
			x.KeyUsage = x509.KeyUsageDigitalSignature
			x.UnknownExtKeyUsage = nil
		},
	} {
		_, err := verify.CheckEK(ca.issueEK(t, f.tpm.EK.Public(), mutate), nil, mustParseRoots(t, string(toPEM(ca.certificate))), time.Now())
		wantRule(t, err, attest.RuleEKCertificate)
		if err != nil && !strings.Contains(err.Error(), "is an attestation key's certificate, not the endorsement key's") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
