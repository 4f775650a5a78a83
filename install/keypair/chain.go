// SPDX-License-Identifier: Apache-2.0

package keypair

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"slices"
	"time"
)

// IssuersOf finds in pool what vouches for cert, and for that, even if it ends before a root.
func IssuersOf(cert *x509.Certificate, pool []*x509.Certificate) []*x509.Certificate {
	var issuers []*x509.Certificate
	for queue := []*x509.Certificate{cert}; len(queue) > 0; queue = queue[1:] {
		for _, ca := range pool {
			if bytes.Equal(ca.RawSubject, queue[0].RawIssuer) && !slices.ContainsFunc(issuers, ca.Equal) && queue[0].CheckSignatureFrom(ca) == nil {
				issuers, queue = append(issuers, ca), append(queue, ca)
			}
		}
	}
	return issuers
}

// Authorities are the CAs of an installation that reach their root. The certificates of a set
// mostly share them, and they need to be verified once.
type Authorities map[string]*x509.CertPool

// Vouch refuses a pair whose chain does not reach a root of ca.
func (a Authorities) Vouch(p *Pair, ca []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	candidates := slices.Concat(p.Chain[1:], ca)
	key := string(EncodeCertificates(candidates))
	if a[key] == nil {
		a[key] = trustedPool(candidates, now)
	}
	if _, err := p.Leaf().Verify(x509.VerifyOptions{Roots: a[key], CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage}}); err != nil {
		return fmt.Errorf("chain does not reach the root in the CA file: %w", err)
	}
	return nil
}

// trustedPool picks the roots, and those of the others that reach one of them.
func trustedPool(certificates []*x509.Certificate, now time.Time) *x509.CertPool {
	others, roots := splitRoots(certificates)
	options := x509.VerifyOptions{Roots: newPool(roots), Intermediates: newPool(others), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	for _, cert := range others {
		if _, err := cert.Verify(options); err == nil && cert.IsCA {
			roots = append(roots, cert)
		}
	}
	return newPool(roots)
}

func newPool(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, cert := range certificates {
		pool.AddCert(cert)
	}
	return pool
}
