// SPDX-License-Identifier: Apache-2.0

package issuer_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/issuer"
)

// This example creates a key and a CSR, and verifies the certificate that a CA returns for them.
func Example() {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	ca := newExampleCA(now)
	anchors := []*x509.Certificate{ca.root}

	request := issuer.Request{Name: "web", CommonName: "web.example.test", Usage: issuer.ServerAuth, TTL: 24 * time.Hour}
	key, err := issuer.NewKey(context.Background(), issuer.ModeFile, nil)
	if err != nil {
		panic(err)
	}
	csr, err := key.CSR(request)
	if err != nil {
		panic(err)
	}

	// A real host sends the CSR to OpenBao's pki/sign/:role endpoint.
	reply := ca.sign(csr, now)

	issued, err := issuer.Verify(reply, request, key.SPKI(), anchors, now)
	if err != nil {
		panic(err)
	}
	fmt.Println("names:", issued.Leaf.DNSNames)
	fmt.Println("renew after:", issued.RenewAt().Sub(now))

	// The same reply is rejected as the response to a request for a different name.
	request.CommonName = "db.example.test"
	_, err = issuer.Verify(reply, request, key.SPKI(), anchors, now)
	if verifyErr, ok := errors.AsType[*issuer.VerificationError](err); ok {
		fmt.Println("rejected by rule:", verifyErr.Rule)
	}

	// Output:
	// names: [web.example.test]
	// renew after: 16h0m0s
	// rejected by rule: name
}

// exampleCA is a root CA that replaces OpenBao's PKI engine in the example.
type exampleCA struct {
	root *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newExampleCA(now time.Time) *exampleCA {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		panic(err)
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "Example Root"},
		NotBefore:             now,
		NotAfter:              now.AddDate(1, 0, 0),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		panic(err)
	}
	root, err := x509.ParseCertificate(der)
	if err != nil {
		panic(err)
	}
	return &exampleCA{root: root, key: key}
}

// sign issues a one-day server certificate for the names in a PEM CSR.
func (ca *exampleCA) sign(csrPEM []byte, now time.Time) issuer.Reply {
	block, _ := pem.Decode(csrPEM)
	csr, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		panic(err)
	}
	template := &x509.Certificate{
		Subject:     csr.Subject,
		DNSNames:    csr.DNSNames,
		NotBefore:   now,
		NotAfter:    now.Add(24 * time.Hour),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.root, csr.PublicKey, ca.key)
	if err != nil {
		panic(err)
	}
	return issuer.Reply{Certificate: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))}
}
