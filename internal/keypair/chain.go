// SPDX-License-Identifier: Apache-2.0

package keypair

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/util/x509util"
)

// IssuersOf returns the certificates in pool that directly or indirectly issued cert. The chain
// does not have to reach a root.
func IssuersOf(cert *x509.Certificate, pool []*x509.Certificate) []*x509.Certificate {
	var issuers []*x509.Certificate
	for queue := []*x509.Certificate{cert}; len(queue) > 0; queue = queue[1:] {
		for _, ca := range pool {
			if bytes.Equal(ca.RawSubject, queue[0].RawIssuer) && !slices.ContainsFunc(issuers, ca.Equal) && queue[0].CheckSignatureFrom(ca) == nil {
				issuers = append(issuers, ca)
				queue = append(queue, ca)
			}
		}
	}
	return issuers
}

// ChainVerifier verifies certificate chains, and caches the CAs that chain to a root. The
// certificates of a certificate set usually share their CAs, so the CAs are verified only once per
// installation.
type ChainVerifier map[string]*x509.CertPool

// Verify returns an error unless the pair's leaf is valid for usage and chains to a root in ca.
func (v ChainVerifier) Verify(p *Pair, ca []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	candidates := slices.Concat(p.Chain[1:], ca)
	key := string(x509util.EncodeCertificates(candidates))
	if v[key] == nil {
		v[key] = trustedPool(candidates, now)
	}
	if _, err := p.Leaf().Verify(x509.VerifyOptions{Roots: v[key], CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage}}); err != nil {
		return fmt.Errorf("chain does not reach the root in the CA file: %w", err)
	}
	return nil
}

// trustedPool returns a pool of the roots among certificates, and of the intermediates that chain
// to one of those roots.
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
