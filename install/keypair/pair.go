// SPDX-License-Identifier: Apache-2.0

// Package keypair reads and judges certificates with their keys: [Parse] takes a chain
// and a key that belong together and nothing else, [Authorities] whether the chain
// reaches a root. A key is PKCS#8, SEC 1 or PKCS#1, or in the TPM ([Resident]).
//
// The package never touches the disk, the network or a TPM, and never shows a key: a
// [KeyPEM] has no text, and errors of the parsers of keys are not passed on.
package keypair

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/tss2"
)

// MaxFile bounds every file of a set, in bytes.
const MaxFile = 64 << 10

// Pair is a certificate with its key, parsed and found to belong together.
type Pair struct {
	Chain  []*x509.Certificate // leaf first, without a root
	Signer crypto.Signer
	Key    []byte // PEM of signer, as it is written; of a *Resident what the TPM loads it from
}

// Leaf is the certificate of the key.
func (p *Pair) Leaf() *x509.Certificate { return p.Chain[0] }

// ChainPEM is the certificate file, leaf first: the Rust agent reads only one block.
func (p *Pair) ChainPEM() []byte { return EncodeCertificates(p.Chain) }

// Parse takes a chain and the key of its first certificate; roots are left out.
func Parse(chain, key []byte) (*Pair, error) {
	if len(chain) > MaxFile || len(key) > MaxFile {
		return nil, fmt.Errorf("chain or key larger than %d bytes", MaxFile)
	}
	certificates, err := ParseCertificates(chain)
	if err != nil {
		return nil, fmt.Errorf("chain: %w", err)
	}
	if len(certificates) == 0 {
		return nil, errors.New("chain holds no certificate")
	}
	private, block, err := ParseKey(key)
	if err != nil {
		return nil, err
	}
	public, ok := private.Public().(interface{ Equal(crypto.PublicKey) bool })
	if !ok || !public.Equal(certificates[0].PublicKey) {
		return nil, errors.New("private key does not belong to the certificate")
	}
	withoutRoot := slices.DeleteFunc(certificates[1:], IsRoot)
	return &Pair{Chain: certificates[:1+len(withoutRoot)], Signer: private, Key: pem.EncodeToMemory(block)}, nil
}

// ParseKey accepts one unencrypted key, or one that is in the TPM, and nothing
// else. Errors of the parsers are not wrapped: they describe bytes of the key.
func ParseKey(data []byte) (crypto.Signer, *pem.Block, error) {
	if tss2.Is(data) {
		return parseTPMKey(data)
	}
	block, rest := pem.Decode(data)
	if block == nil || len(bytes.TrimSpace(rest)) > 0 {
		return nil, nil, errors.New("private key is not exactly one PEM block")
	}
	var key any
	var err error
	switch block.Type {
	case "EC PRIVATE KEY":
		key, err = x509.ParseECPrivateKey(block.Bytes)
	case "RSA PRIVATE KEY":
		key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
	case "PRIVATE KEY":
		key, err = x509.ParsePKCS8PrivateKey(block.Bytes)
	default:
		return nil, nil, errors.New("private key is neither PKCS#8, SEC 1, PKCS#1 nor one in a TPM")
	}
	signer, ok := key.(crypto.Signer)
	if err != nil || !ok {
		return nil, nil, errors.New("private key cannot be parsed")
	}
	return signer, &pem.Block{Type: block.Type, Bytes: block.Bytes}, nil
}

// ParseCertificates parses every CERTIFICATE block; other blocks are an error.
func ParseCertificates(data []byte) ([]*x509.Certificate, error) {
	if len(data) > MaxFile {
		return nil, fmt.Errorf("larger than %d bytes", MaxFile)
	}
	var certificates []*x509.Certificate
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			return nil, fmt.Errorf("unexpected PEM block %q", block.Type)
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		certificates = append(certificates, cert)
	}
	return certificates, nil
}

// EncodeCertificates writes certificates as PEM, in their order.
func EncodeCertificates(certificates []*x509.Certificate) []byte {
	var data bytes.Buffer
	for _, cert := range certificates {
		data.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw}))
	}
	return data.Bytes()
}

// IsRoot reports whether a certificate is its own issuer. Names are enough: the source of a bundle
// vouches for it, and a self-signature would add nothing.
func IsRoot(cert *x509.Certificate) bool {
	return bytes.Equal(cert.RawIssuer, cert.RawSubject)
}

// Bundle builds a CA file: intermediates before roots, each once, else in their order.
func Bundle(certificates []*x509.Certificate) []byte {
	intermediates, roots := splitRoots(certificates)
	return EncodeCertificates(slices.DeleteFunc(append(intermediates, roots...), func(c *x509.Certificate) bool { return !c.IsCA }))
}

// splitRoots separates the roots from the other certificates, and drops duplicates.
func splitRoots(certificates []*x509.Certificate) (others, roots []*x509.Certificate) {
	for i, cert := range certificates {
		switch {
		case slices.ContainsFunc(certificates[:i], cert.Equal):
		case IsRoot(cert):
			roots = append(roots, cert)
		default:
			others = append(others, cert)
		}
	}
	return others, roots
}
