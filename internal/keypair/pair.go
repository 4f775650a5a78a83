// SPDX-License-Identifier: Apache-2.0

// Package keypair parses and validates certificates and their private keys. Start with [Parse],
// which accepts only a chain and a key that match, and [ChainVerifier], which checks that the chain
// reaches a root. A key may be in PKCS#8, SEC 1 or PKCS#1 format, or reside in the TPM
// ([TPMSigner]).
//
// The package never accesses the disk, the network or a TPM directly. It also never reveals a key:
// [KeyPEM] is redacted in all output, and errors from the key parsers are discarded.
package keypair

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/tss2"
)

// MaxFile is the maximum size of each file in a certificate set, in bytes.
const MaxFile = 64 << 10

// Pair is a parsed certificate chain with its matching private key.
type Pair struct {
	Chain  []*x509.Certificate // leaf first, without a root
	Signer crypto.Signer
	Key    []byte // PEM to write to the key file; a TSS2 key file for a *TPMSigner
}

// Leaf returns the certificate that belongs to the key.
func (p *Pair) Leaf() *x509.Certificate { return p.Chain[0] }

// ChainPEM returns the chain in PEM format. The leaf comes first, because Keylime's Rust agent
// reads only the first block.
func (p *Pair) ChainPEM() []byte { return x509util.EncodeCertificates(p.Chain) }

// Parse parses a PEM chain and a key, and verifies that the key matches the first certificate. It
// drops any roots that follow the leaf.
func Parse(chain, key []byte) (*Pair, error) {
	if len(chain) > MaxFile || len(key) > MaxFile {
		return nil, fmt.Errorf("chain or key larger than %d bytes", MaxFile)
	}
	certificates, err := ParseCertificates(chain)
	if err != nil {
		return nil, fmt.Errorf("chain: %w", err)
	}
	if len(certificates) == 0 {
		return nil, errors.New("chain contains no certificate")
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

// ParseKey parses exactly one unencrypted private key or TSS2 key file. It does not wrap the errors
// of the x509 parsers, because they can contain bytes of the key.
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
		return nil, nil, errors.New("private key is not a PKCS#8, SEC 1, PKCS#1 or TSS2 key")
	}
	signer, ok := key.(crypto.Signer)
	if err != nil || !ok {
		return nil, nil, errors.New("private key cannot be parsed")
	}
	return signer, &pem.Block{Type: block.Type, Bytes: block.Bytes}, nil
}

// ParseCertificates parses all PEM blocks in data as certificates. Any other type of block is an
// error.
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

// IsRoot reports whether a certificate's subject equals its issuer. It does not check the
// signature, because trust in a root comes from the source of the bundle and not from its
// self-signature.
func IsRoot(cert *x509.Certificate) bool {
	return bytes.Equal(cert.RawIssuer, cert.RawSubject)
}

// Bundle encodes a CA file with the intermediates before the roots, and otherwise keeps the order.
// It omits duplicates and certificates that are not CAs.
func Bundle(certificates []*x509.Certificate) []byte {
	intermediates, roots := splitRoots(certificates)
	return x509util.EncodeCertificates(slices.DeleteFunc(append(intermediates, roots...), func(c *x509.Certificate) bool { return !c.IsCA }))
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
