// SPDX-License-Identifier: Apache-2.0

// Package testca makes roots, intermediates and leaves for tests. It is imported
// by tests only and never writes to disk.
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

// CA is a root with one intermediate below it.
type CA struct {
	RootPEM, IntermediatePEM []byte
	intermediate             *x509.Certificate
	key                      crypto.Signer
}

// New makes a CA whose root has the given name.
func New(t testing.TB, name string) *CA {
	t.Helper()
	return NewUntil(t, name, caTemplate(name).NotAfter)
}

// NewUntil is [New] for a CA whose root and intermediate expire at notAfter.
func NewUntil(t testing.TB, name string, notAfter time.Time) *CA {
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

// NewSmall makes a CA without intermediate: its root signs leaves itself.
func NewSmall(t testing.TB, name string) *CA {
	t.Helper()
	key := newKey(t)
	root := caTemplate(name)
	der := sign(t, root, root, key.Public(), key)
	parsed, err := x509.ParseCertificate(der)
	must.OK(t, err)
	return &CA{RootPEM: certPEM(der), intermediate: parsed, key: key}
}

// Bundle is intermediate and root, as ca.crt has to be.
func (c *CA) Bundle() []byte { return append(append([]byte{}, c.IntermediatePEM...), c.RootPEM...) }

// Want says what a leaf is to be; zero values are filled in by Issue.
type Want struct {
	Name     string // common name and DNS name
	Usages   []x509.ExtKeyUsage
	IPs      []string
	URI      string
	NotAfter time.Time
	Key      crypto.Signer // nil: a new EC P-256 key
}

// Issue signs a leaf and returns its chain (leaf, intermediate) and its key.
func (c *CA) Issue(t testing.TB, opts Want) (chain, key []byte) {
	t.Helper()
	if opts.Key == nil {
		opts.Key = newKey(t)
	}
	der, err := x509.MarshalPKCS8PrivateKey(opts.Key)
	must.OK(t, err)
	return c.IssueOver(t, opts, opts.Key.Public()), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// IssueOver signs a leaf over a key whose private half is elsewhere, and returns
// its chain.
func (c *CA) IssueOver(t testing.TB, opts Want, public crypto.PublicKey) (chain []byte) {
	t.Helper()
	if opts.NotAfter.IsZero() {
		opts.NotAfter = time.Now().Add(time.Hour)
	}
	template := &x509.Certificate{
		SerialNumber: randomSerial(t), Subject: pkix.Name{CommonName: opts.Name}, DNSNames: []string{opts.Name},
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

// Server is the usage of verifier, registrar and agent.
func Server() []x509.ExtKeyUsage { return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} }

// Client is the usage of the verifier's client certificate and of the tenant.
func Client() []x509.ExtKeyUsage { return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }

// RSA makes an RSA key.
func RSA(t testing.TB) crypto.Signer {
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
