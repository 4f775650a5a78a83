// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/attest"
)

// rootClasses are the classes that a root can stand for, the weakest first.
var rootClasses = [...]attest.EKClass{attest.ClassVirtual, attest.ClassFirmware, attest.ClassHardware}

// Roots are the TPM vendors a server believes: root certificates, each for one
// class of TPMs, and intermediate ones that hosts need not send. The zero value
// believes nobody. Many may use it at once.
type Roots struct {
	roots              *x509.CertPool
	intermediates      *x509.CertPool
	rootRank           map[string]int          // DER root to the place of its class in certifying
	knownIntermediates map[string]struct{}     // DER intermediates
	issuersBySubject   map[string]*issuerGroup // intermediates by their DER subject
	subjects           subjectIndex            // roots and intermediates
	validityChanges    []time.Time             // when what is valid changes, in order
}

// ParseRoots reads PEM bundles of CERTIFICATE blocks: of roots, by the class of
// TPMs they stand for, and of intermediate certificates. Text before a block is
// allowed, as vendors' files have it; another kind of block, a damaged one, a
// certificate that does not parse or has a key below RSA-2048 or on another curve
// than P-256, P-384 and P-521, or text after the last block is an error. So is
// one root key in two classes, and a root of class uncertified: nobody vouches
// there. A certificate may be there twice. Any bundle may be empty; without roots
// nobody is believed.
func ParseRoots(roots map[attest.EKClass][]byte, intermediates []byte) (*Roots, error) {
	r := &Roots{
		roots: x509.NewCertPool(), intermediates: x509.NewCertPool(),
		rootRank: make(map[string]int), knownIntermediates: make(map[string]struct{}),
	}
	rootCerts, err := r.addRoots(roots)
	if err != nil {
		return nil, err
	}
	var intermediateCerts []*x509.Certificate
	err = parseBundle(intermediates, func(c *x509.Certificate) error {
		if _, duplicate := r.knownIntermediates[string(c.Raw)]; !duplicate {
			r.knownIntermediates[string(c.Raw)] = struct{}{}
			r.intermediates.AddCert(c)
			intermediateCerts = append(intermediateCerts, c)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("intermediates: %w", err)
	}
	r.buildIndex(rootCerts, intermediateCerts)
	return r, nil
}

func (r *Roots) addRoots(bundles map[attest.EKClass][]byte) (certs []*x509.Certificate, err error) {
	classByKey := make(map[string]attest.EKClass)
	numKnownClasses := 0
	for rank, class := range rootClasses {
		bundle, found := bundles[class]
		if found {
			numKnownClasses++
		}
		err := parseBundle(bundle, func(c *x509.Certificate) error {
			key := string(c.RawSubjectPublicKeyInfo)
			if otherClass, found := classByKey[key]; found && otherClass != class {
				return fmt.Errorf("root %q is also configured for class %s", c.Subject, otherClass)
			}
			classByKey[key] = class
			r.rootRank[string(c.Raw)] = rank
			r.roots.AddCert(c)
			certs = append(certs, c)
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("%s roots: %w", class, err)
		}
	}
	if numKnownClasses != len(bundles) {
		return nil, errors.New("roots must be of class hardware, firmware or virtual")
	}
	return certs, nil
}

// parseBundle hands each certificate of a PEM bundle to add.
func parseBundle(bundle []byte, add func(*x509.Certificate) error) error {
	for n := 1; ; n++ {
		block, rest := pem.Decode(bundle)
		if block == nil {
			break
		}
		if !hasSinglePEMBlock(bundle[:len(bundle)-len(rest)]) {
			return fmt.Errorf("certificate %d: a damaged certificate precedes it", n)
		}
		certificate, err := parseBlock(block)
		if err == nil {
			err = add(certificate)
		}
		if err != nil {
			return fmt.Errorf("certificate %d: %w", n, err)
		}
		bundle = rest
	}
	if len(bytes.TrimSpace(bundle)) != 0 {
		return errors.New("text after the last certificate is not PEM")
	}
	return nil
}

func parseBlock(block *pem.Block) (*x509.Certificate, error) {
	if block.Type != "CERTIFICATE" {
		return nil, errors.New("is not a certificate")
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err == nil && !isAllowedConfiguredKey(certificate.PublicKey) {
		return nil, fmt.Errorf("%q has a weak or unsupported key", certificate.Subject)
	}
	return certificate, err
}

// hasSinglePEMBlock reports whether text is nothing but words and one block: package pem
// passes over a damaged block without a word.
func hasSinglePEMBlock(text []byte) bool {
	return bytes.Count(text, []byte("-----BEGIN ")) == 1 && bytes.Count(text, []byte("-----END ")) == 1
}

// isAllowedConfiguredKey is what an operator may configure: what it costs is his to bear.
func isAllowedConfiguredKey(key crypto.PublicKey) bool {
	if k, ok := key.(*ecdsa.PublicKey); ok && k.Curve == elliptic.P521() {
		return true
	}
	if k, ok := key.(*rsa.PublicKey); ok {
		return k.N.BitLen() >= 2048 && k.N.BitLen() <= 8192
	}
	return isAllowedHostSentKey(key)
}

// isAllowedHostSentKey is what a stranger may send: it bounds what a signature check costs
// as well as what it proves.
func isAllowedHostSentKey(key crypto.PublicKey) bool {
	switch k := key.(type) {
	case *rsa.PublicKey:
		return k.N.BitLen() >= 2048 && k.N.BitLen() <= 4096
	case *ecdsa.PublicKey:
		return k.Curve == elliptic.P256() || k.Curve == elliptic.P384()
	default:
		return false
	}
}
