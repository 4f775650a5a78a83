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

// rootClasses lists the classes that a root can have, from weakest to strongest.
var rootClasses = [...]attest.EKClass{attest.ClassVirtual, attest.ClassFirmware, attest.ClassHardware}

// Roots holds the TPM vendor CAs that a server trusts: root certificates, each assigned to one TPM
// class, and intermediates that hosts then need not send. The zero value trusts no CA. Roots is
// safe for concurrent use.
type Roots struct {
	roots              *x509.CertPool
	intermediates      *x509.CertPool
	rootRank           map[string]int          // maps each DER root to its index in rootClasses
	knownIntermediates map[string]struct{}     // set of DER intermediates
	issuersBySubject   map[string]*issuerGroup // intermediates, keyed by DER subject
	subjects           subjectIndex            // roots and intermediates, keyed by normalized subject
	validityChanges    []time.Time             // sorted times at which a certificate becomes valid
	expiries           expiries                // the real expiry of each root and intermediate
}

// ParseRoots parses one PEM bundle of roots for each TPM class, and one PEM bundle of
// intermediates. Text before a block is allowed, because vendors' files contain it. Bundles may be
// empty or contain duplicates. Without roots, no EK certificate is trusted.
//
// ParseRoots returns an error for:
//
//   - a damaged PEM block, or a block that is not a CERTIFICATE
//   - a certificate that does not parse
//   - a key other than RSA with 2048 to 8192 bits, P-256, P-384 or P-521
//   - a root key that appears in two classes
//   - text after the last block
//   - a class other than hardware, firmware and virtual; in particular, the class uncertified
//     cannot have roots
func ParseRoots(roots map[attest.EKClass][]byte, intermediates []byte) (*Roots, error) {
	r := &Roots{
		roots: x509.NewCertPool(), intermediates: x509.NewCertPool(),
		rootRank: make(map[string]int), knownIntermediates: make(map[string]struct{}), expiries: expiries{},
	}
	rootCerts, err := r.addRoots(roots)
	if err != nil {
		return nil, err
	}
	var intermediateCerts []*x509.Certificate
	err = parseBundle(intermediates, func(c *x509.Certificate) error {
		if _, duplicate := r.knownIntermediates[string(c.Raw)]; !duplicate {
			r.knownIntermediates[string(c.Raw)] = struct{}{}
			r.expiries.hide(c)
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
			r.expiries.hide(c)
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

// parseBundle calls add for each certificate in a PEM bundle.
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

// hasSinglePEMBlock reports whether text contains exactly one BEGIN line and one END line. It
// detects damaged blocks, which encoding/pem skips silently.
func hasSinglePEMBlock(text []byte) bool {
	return bytes.Count(text, []byte("-----BEGIN ")) == 1 && bytes.Count(text, []byte("-----END ")) == 1
}

// isAllowedConfiguredKey reports whether an operator may configure a CA with this key. Unlike
// isAllowedHostSentKey, it also allows keys that are expensive to verify, because the operator has
// chosen to bear that cost.
func isAllowedConfiguredKey(key crypto.PublicKey) bool {
	if k, ok := key.(*ecdsa.PublicKey); ok && k.Curve == elliptic.P521() {
		return true
	}
	if k, ok := key.(*rsa.PublicKey); ok {
		return k.N.BitLen() >= 2048 && k.N.BitLen() <= 8192
	}
	return isAllowedHostSentKey(key)
}

// isAllowedHostSentKey reports whether an unauthenticated client may send an intermediate with this
// key. The lower limit excludes weak keys, and the upper limit bounds the cost of verifying a
// signature.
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
