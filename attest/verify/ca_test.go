// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"math/big"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

// testCA is a certificate authority that signs any template without validating it.
type testCA struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

func newTestCA(t testing.TB, curve elliptic.Curve) *testCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(curve, rand.Reader)
	must.OK(t, err)
	a := &testCA{key: key}
	a.certificate = a.issue(t, a.template(t), key.Public())
	return a
}

// newIntermediate returns a new CA issued by a. If mutate is not nil, it is applied to the
// template.
func (ca *testCA) newIntermediate(t testing.TB, mutate func(*x509.Certificate)) *testCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	child := &testCA{key: key}
	template := child.template(t)
	if mutate != nil {
		mutate(template)
	}
	child.certificate = ca.issue(t, template, key.Public())
	return child
}

// crossSign makes the CA a issue a certificate with the name and key of subject, which is another
// CA.
func (ca *testCA) crossSign(t testing.TB, subject *testCA, mutate func(*x509.Certificate)) *x509.Certificate {
	t.Helper()
	template := ca.template(t)
	template.Subject = subject.certificate.Subject
	template.SubjectKeyId = subject.certificate.SubjectKeyId
	if mutate != nil {
		mutate(template)
	}
	return ca.issue(t, template, subject.key.Public())
}

func (ca *testCA) template(t testing.TB) *x509.Certificate {
	t.Helper()
	n, err := rand.Int(rand.Reader, big.NewInt(1<<62))
	must.OK(t, err)
	return &x509.Certificate{
		SerialNumber: n, Subject: pkix.Name{CommonName: "authority " + n.Text(16)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		BasicConstraintsValid: true, IsCA: true, KeyUsage: x509.KeyUsageCertSign,
	}
}

func (ca *testCA) issue(t testing.TB, template *x509.Certificate, public crypto.PublicKey) *x509.Certificate {
	t.Helper()
	issuer := ca.certificate
	if issuer == nil {
		issuer = template
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer, public, ca.key)
	must.OK(t, err)
	c, err := x509.ParseCertificate(der)
	must.OK(t, err)
	return c
}

// issueEK returns a DER EK certificate for public. If mutate is not nil, it is applied to the
// template.
func (ca *testCA) issueEK(t testing.TB, public crypto.PublicKey, mutate func(*x509.Certificate)) []byte {
	t.Helper()
	template := provertest.EKTemplate(t, public)
	if mutate != nil {
		mutate(template)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.certificate, public, ca.key)
	must.OK(t, err)
	return der
}

// Indices of the fields of a TBSCertificate (RFC 5280, 4.1).
const (
	fieldVersion = iota
	fieldSerial
	_
	fieldIssuer
	_
	_
	fieldPublicKey
	fieldExtensions
)

// resign applies mutate to the fields of a certificate's TBSCertificate and signs the result. It
// can produce certificates that no library would create.
func (ca *testCA) resign(t testing.TB, der []byte, mutate func(fields []asn1.RawValue) []asn1.RawValue) []byte {
	t.Helper()
	var outer struct {
		TBS       []asn1.RawValue
		Algorithm asn1.RawValue
		Signature asn1.BitString
	}
	_, err := asn1.Unmarshal(der, &outer)
	must.OK(t, err)
	tbs, err := asn1.Marshal(mutate(outer.TBS))
	must.OK(t, err)
	digest := sha256.Sum256(tbs)
	signature, err := ecdsa.SignASN1(rand.Reader, ca.key, digest[:])
	must.OK(t, err)
	der, err = asn1.Marshal([]asn1.RawValue{
		{FullBytes: tbs}, outer.Algorithm, {Tag: asn1.TagBitString, Bytes: append([]byte{0}, signature...)},
	})
	must.OK(t, err)
	return der
}

// withSerial returns a re-signed copy of a certificate whose serial number has the given content
// octets.
func (ca *testCA) withSerial(t testing.TB, der []byte, octets ...byte) []byte {
	t.Helper()
	return ca.resign(t, der, func(fields []asn1.RawValue) []asn1.RawValue {
		fields[fieldSerial] = asn1.RawValue{Tag: asn1.TagInteger, Bytes: octets}
		return fields
	})
}

func toPEM(list ...*x509.Certificate) (bundle []byte) {
	for _, c := range list {
		bundle = append(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return bundle
}

// attribute is an attribute of a directoryName. Value may have any type, so that tests can also
// build invalid names.
type attribute struct {
	Type  asn1.ObjectIdentifier
	Value any
}

var (
	tpmManufacturer = attribute{asn1.ObjectIdentifier{2, 23, 133, 2, 1}, "id:53544D20"}
	tpmModel        = attribute{asn1.ObjectIdentifier{2, 23, 133, 2, 2}, "ST33HTPHAHD4"}
	tpmVersion      = attribute{asn1.ObjectIdentifier{2, 23, 133, 2, 3}, "id:00010102"}
)

// directoryName returns a GeneralName of the form directoryName, with one attribute in each RDN.
func directoryName(t testing.TB, attributes ...attribute) asn1.RawValue {
	t.Helper()
	var rdns []asn1.RawValue
	for _, a := range attributes {
		der, err := asn1.Marshal(a)
		must.OK(t, err)
		rdns = append(rdns, asn1.RawValue{Tag: asn1.TagSet, IsCompound: true, Bytes: der})
	}
	der, err := asn1.Marshal(rdns)
	must.OK(t, err)
	return asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 4, IsCompound: true, Bytes: der}
}

func subjectAltName(t testing.TB, critical bool, names ...asn1.RawValue) pkix.Extension {
	t.Helper()
	der, err := asn1.Marshal(names)
	must.OK(t, err)
	return pkix.Extension{Id: asn1.ObjectIdentifier{2, 5, 29, 17}, Critical: critical, Value: der}
}
