// SPDX-License-Identifier: Apache-2.0

// Package testca creates in-memory CAs and leaf certificates for tests. Start with [New] and
// [CA.Issue].
package testca

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"net/url"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// A CA is a root CA, usually with one intermediate that signs the leaves.
type CA struct {
	RootPEM, IntermediatePEM []byte
	intermediate             *x509.Certificate
	key                      crypto.Signer
}

// New creates a root and an intermediate whose common names start with name.
func New(t testing.TB, name string) *CA {
	t.Helper()
	return NewWithExpiry(t, name, caTemplate(name).NotAfter)
}

// NewWithExpiry is like [New], but the root and the intermediate expire at notAfter.
func NewWithExpiry(t testing.TB, name string, notAfter time.Time) *CA {
	t.Helper()
	rootKey, key := newKey(t), newKey(t)
	root := caTemplate(name + " root")
	root.NotAfter = notAfter
	intermediate := caTemplate(name + " intermediate")
	intermediate.NotAfter = notAfter
	rootDER := sign(t, root, root, rootKey.Public(), rootKey)
	intermediateDER := sign(t, intermediate, root, key.Public(), rootKey)
	parsed, err := x509.ParseCertificate(intermediateDER)
	must.OK(t, err)
	return &CA{RootPEM: certPEM(rootDER), IntermediatePEM: certPEM(intermediateDER), intermediate: parsed, key: key}
}

// NewRootOnly creates a CA without an intermediate. Its root signs the leaves directly.
func NewRootOnly(t testing.TB, name string) *CA {
	t.Helper()
	key := newKey(t)
	root := caTemplate(name)
	der := sign(t, root, root, key.Public(), key)
	parsed, err := x509.ParseCertificate(der)
	must.OK(t, err)
	return &CA{RootPEM: certPEM(der), intermediate: parsed, key: key}
}

// Bundle returns the intermediate followed by the root, which is the expected content of ca.crt.
func (c *CA) Bundle() []byte { return append(append([]byte{}, c.IntermediatePEM...), c.RootPEM...) }

// LeafOptions describes a leaf certificate. A zero NotAfter means one hour from now.
type LeafOptions struct {
	Name     string   // common name and DNS name
	AltNames []string // further DNS names
	Usages   []x509.ExtKeyUsage
	IPs      []string
	URI      string
	NotAfter time.Time
	Key      crypto.Signer // defaults to a new P-256 key
}

// Issue signs a leaf certificate. It returns the chain (leaf and intermediate) and the private key
// in PEM format.
func (c *CA) Issue(t testing.TB, opts LeafOptions) (chain, key []byte) {
	t.Helper()
	if opts.Key == nil {
		opts.Key = newKey(t)
	}
	der, err := x509.MarshalPKCS8PrivateKey(opts.Key)
	must.OK(t, err)
	return c.IssueForKey(t, opts, opts.Key.Public()), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// IssueForKey signs a leaf certificate for an existing public key, and returns the chain in PEM
// format.
func (c *CA) IssueForKey(t testing.TB, opts LeafOptions, public crypto.PublicKey) (chain []byte) {
	t.Helper()
	if opts.NotAfter.IsZero() {
		opts.NotAfter = time.Now().Add(time.Hour)
	}
	template := &x509.Certificate{
		SerialNumber: randomSerial(t), Subject: pkix.Name{CommonName: opts.Name}, DNSNames: append([]string{opts.Name}, opts.AltNames...),
		NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: opts.NotAfter,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: opts.Usages,
	}
	if opts.URI != "" {
		uri, err := url.Parse(opts.URI)
		must.OK(t, err)
		template.URIs = []*url.URL{uri}
	}
	for _, ip := range opts.IPs {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(ip))
	}
	return append(certPEM(sign(t, template, c.intermediate, public, c.key)), c.IntermediatePEM...)
}

// ServerUsage returns the extended key usage of a TLS server, such as Keylime's verifier, registrar
// or agent.
func ServerUsage() []x509.ExtKeyUsage { return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} }

// ClientUsage returns the extended key usage of a TLS client, such as Keylime's tenant or the
// verifier in its client role.
func ClientUsage() []x509.ExtKeyUsage { return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }

// NewRSAKey generates a 2048-bit RSA key.
func NewRSAKey(t testing.TB) crypto.Signer {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must.OK(t, err)
	return key
}

func caTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-24 * time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
}

func sign(t testing.TB, template, parent *x509.Certificate, public crypto.PublicKey, key crypto.Signer) []byte {
	t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, key)
	must.OK(t, err)
	return der
}

func newKey(t testing.TB) crypto.Signer {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	return key
}

func randomSerial(t testing.TB) *big.Int {
	t.Helper()
	number, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	must.OK(t, err)
	return number
}

func certPEM(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
