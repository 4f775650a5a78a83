// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"
	"time"

	x509ext "github.com/google/go-attestation/x509"
)

// KeyKind is the algorithm and size of an endorsement key or a vendor's key.
type KeyKind string

// The supported key kinds.
const (
	RSA2048 KeyKind = "rsa2048"
	P256    KeyKind = "p256"
	P384    KeyKind = "p384"
)

// Generate generates a key of this kind. An RSA2048 key takes about a tenth of a second, and the
// other kinds take microseconds.
func (k KeyKind) Generate() (crypto.Signer, error) {
	switch k {
	case RSA2048:
		return rsa.GenerateKey(rand.Reader, 2048)
	case P256:
		return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	case P384:
		return ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	default:
		return nil, fmt.Errorf("no kind of key is called %q", string(k))
	}
}

// CertificateOption modifies a certificate template before it is signed.
type CertificateOption func(*x509.Certificate)

// Vendor is a TPM vendor's certificate authority, which issues EK certificates. It is safe for
// concurrent use.
type Vendor struct {
	Certificate *x509.Certificate
	key         crypto.Signer
	parent      *Vendor // issuing CA, or nil for a root
}

// NewVendor returns a vendor with a new self-signed root certificate.
func NewVendor(kind KeyKind, options ...CertificateOption) (*Vendor, error) {
	return newVendor(kind, nil, options)
}

// Intermediate returns a new intermediate CA issued by v.
func (v *Vendor) Intermediate(kind KeyKind, options ...CertificateOption) (*Vendor, error) {
	return newVendor(kind, v, options)
}

// Impostor returns a root CA that has the same subject and key identifier as v, but a different
// key.
func (v *Vendor) Impostor() (*Vendor, error) {
	return NewVendor(P256, func(c *x509.Certificate) {
		c.RawSubject = v.Certificate.RawSubject
		c.SubjectKeyId = v.Certificate.SubjectKeyId
	})
}

func newVendor(kind KeyKind, parent *Vendor, options []CertificateOption) (*Vendor, error) {
	key, err := kind.Generate()
	if err != nil {
		return nil, err
	}
	return newVendorWithKey(key, parent, options)
}

func newVendorWithKey(key crypto.Signer, parent *Vendor, options []CertificateOption) (*Vendor, error) {
	serial, err := randomSerial()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: "TPM vendor " + serial.Text(16)},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(24 * time.Hour),
		BasicConstraintsValid: true,
		IsCA:                  true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	for _, mutate := range options {
		mutate(template)
	}
	issuer, signer := template, key
	if parent != nil {
		issuer = parent.Certificate
		signer = parent.key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer, key.Public(), signer)
	if err != nil {
		return nil, fmt.Errorf("make vendor: %w", err)
	}
	certificate, err := x509.ParseCertificate(der)
	return &Vendor{Certificate: certificate, key: key, parent: parent}, err
}

// IssuedBy returns a Vendor that misuses an EK and its certificate as a CA. An EK certificate is
// not a CA certificate, but a verifier that checks only signatures would accept the resulting
// chain.
func IssuedBy(certificate []byte, key crypto.Signer, parent *Vendor) (*Vendor, error) {
	parsed, err := x509.ParseCertificate(certificate)
	return &Vendor{Certificate: parsed, key: key, parent: parent}, err
}

// PEM returns the vendor's certificate in PEM format, as an operator would configure it.
func (v *Vendor) PEM() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: v.Certificate.Raw}))
}

// Chain returns the DER intermediates that a host sends with its EK certificate. The list starts
// with v and omits the root.
func (v *Vendor) Chain() [][]byte {
	var chain [][]byte
	for ; v.parent != nil; v = v.parent {
		chain = append(chain, v.Certificate.Raw)
	}
	return chain
}

// Certify issues a DER EK certificate for an arbitrary public key.
func (v *Vendor) Certify(public crypto.PublicKey, options ...CertificateOption) ([]byte, error) {
	template, err := EKTemplate(public)
	if err != nil {
		return nil, err
	}
	for _, mutate := range options {
		mutate(template)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, v.Certificate, public, v.key)
	if err != nil {
		return nil, fmt.Errorf("certify EK: %w", err)
	}
	return der, nil
}

// SelfSign returns a DER EK certificate that is signed by the endorsement key itself.
func SelfSign(key crypto.Signer) ([]byte, error) {
	template, err := EKTemplate(key.Public())
	if err != nil {
		return nil, err
	}
	template.SubjectKeyId = []byte{1}
	template.AuthorityKeyId = []byte{1}
	template.Subject = pkix.Name{CommonName: "self"}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("self-sign EK: %w", err)
	}
	return der, nil
}

// EKTemplate returns a certificate template that follows section 3.2 of the TCG EK Credential
// Profile 2.6. The subject is empty, and a critical subjectAltName identifies the TPM.
func EKTemplate(public crypto.PublicKey) (*x509.Certificate, error) {
	serial, err := randomSerial()
	if err != nil {
		return nil, err
	}
	usage := x509.KeyUsageKeyAgreement
	if _, ok := public.(*rsa.PublicKey); ok {
		usage = x509.KeyUsageKeyEncipherment
	}
	template := &x509.Certificate{
		SerialNumber:          serial,
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(24 * time.Hour),
		BasicConstraintsValid: true,
		KeyUsage:              usage,
		UnknownExtKeyUsage:    []asn1.ObjectIdentifier{{2, 23, 133, 8, 1}},
	}
	name, err := tpmNameExtension("id:00001014", "attacker", "id:00000001")
	template.ExtraExtensions = []pkix.Extension{name}
	return template, err
}

// WithTPMName returns an option that sets the TPM manufacturer, model and version of an EK
// certificate (TCG EK Credential Profile 2.6, section 3.1.2). The option replaces all
// ExtraExtensions of the template.
func WithTPMName(manufacturer, model, version string) (CertificateOption, error) {
	name, err := tpmNameExtension(manufacturer, model, version)
	return func(c *x509.Certificate) { c.ExtraExtensions = []pkix.Extension{name} }, err
}

func tpmNameExtension(manufacturer, model, version string) (pkix.Extension, error) {
	id := func(n int) asn1.ObjectIdentifier { return asn1.ObjectIdentifier{2, 23, 133, 2, n} }
	return x509ext.MarshalSubjectAltName(&x509ext.SubjectAltName{DirectoryNames: []pkix.Name{{
		ExtraNames: []pkix.AttributeTypeAndValue{
			{Type: id(1), Value: manufacturer}, {Type: id(2), Value: model}, {Type: id(3), Value: version},
		},
	}}}, true)
}

func randomSerial() (*big.Int, error) {
	n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 64))
	if err != nil {
		return nil, err
	}
	return n.Add(n, big.NewInt(1)), nil
}
