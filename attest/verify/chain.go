// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"time"

	"funlab.casa/omen/attest"
)

// maxChainLength bounds the certificates of an EK's chain: the EK's own, intermediate
// ones and the root.
const maxChainLength = 1 + attest.MaxIntermediates + 1

// trustedChain is what vouches for an EK.
type trustedChain struct {
	class               attest.EKClass
	notBefore, notAfter time.Time
	issuerKey           []byte              // DER SubjectPublicKeyInfo above the EK certificate
	hostIntermediates   [][sha256.Size]byte // intermediates of it that are not configured
	allowsUnnamedTPM    bool                // the root is googleConfidentialVMRoot
}

// googleConfidentialVMRoot is the SHA-256 of the DER SubjectPublicKeyInfo of Google's "EK/AK CA Root",
// which certifies the keys of Confidential VMs. Below it, a certificate neither names the
// TPM nor has an extended key usage: key usage alone tells endorsement from attestation keys.
const googleConfidentialVMRoot = "56a613f57126a385dd6949294e93b0b566f96ab0573be0c2368e6f5ca779831f"

// verifyChain finds the chain to believe from an EK certificate to a root, with the
// help of the intermediates that the host sent. Of several it takes the one to
// the root of the weakest class, and among equals the one that lasts longest.
// Unless the host sent what is not configured, the signatures above the issuer of
// the EK certificate need no check each time, see cachedChains.
func (r *Roots) verifyChain(ek *x509.Certificate, sent [][]byte, now time.Time) (*trustedChain, error) {
	if r == nil || r.roots == nil {
		return nil, attest.Refuse(attest.RuleEKCertificate, "no trusted roots are configured: set builtin_roots or hardware_roots in config")
	}
	r.subjects.canonicalizeIssuer(ek)
	pool, err := r.intermediatePool(sent)
	if err != nil {
		return nil, err
	}
	if pool == r.intermediates {
		if best := r.selectWeakestChain(r.cachedChains(ek, now)); best != nil {
			return best, nil
		}
	}
	chains, err := ek.Verify(r.verifyOptions(pool, now))
	if err != nil {
		return nil, r.chainRefusal(ek, sent, err)
	}
	if best := r.selectWeakestChain(chains); best != nil {
		return best, nil
	}
	return nil, attest.Refuse(attest.RuleEKCertificate, "certificate chain has more than %d certificates", maxChainLength)
}

func (r *Roots) verifyOptions(intermediates *x509.CertPool, now time.Time) x509.VerifyOptions {
	return x509.VerifyOptions{
		Roots:         r.roots,
		Intermediates: intermediates,
		CurrentTime:   now,
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	}
}

func (r *Roots) selectWeakestChain(chains [][]*x509.Certificate) *trustedChain {
	var best *trustedChain
	lowestRank := len(rootClasses)
	for _, certificates := range chains {
		rank, known := r.rootRank[string(certificates[len(certificates)-1].Raw)]
		// A chain of one is an EK certificate pinned as its own root: no vendor
		// vouches for it.
		if !known || len(certificates) < 2 || len(certificates) > maxChainLength || rank > lowestRank {
			continue
		}
		c := newTrustedChain(rootClasses[rank], certificates)
		c.hostIntermediates = r.unconfiguredHashes(certificates[1 : len(certificates)-1])
		if rank < lowestRank || c.outlasts(best) {
			best, lowestRank = c, rank
		}
	}
	return best
}

// unconfiguredHashes are the hashes of those intermediates that are not configured.
func (r *Roots) unconfiguredHashes(intermediates []*x509.Certificate) (sums [][sha256.Size]byte) {
	for _, c := range intermediates {
		if _, known := r.knownIntermediates[string(c.Raw)]; !known {
			sums = append(sums, sha256.Sum256(c.Raw))
		}
	}
	return sums
}

// newTrustedChain notes who signed the EK certificate and when all of the certificates are valid.
func newTrustedChain(class attest.EKClass, certificates []*x509.Certificate) *trustedChain {
	root := sha256.Sum256(certificates[len(certificates)-1].RawSubjectPublicKeyInfo)
	c := &trustedChain{
		class: class, allowsUnnamedTPM: hex.EncodeToString(root[:]) == googleConfidentialVMRoot,
		notBefore: certificates[0].NotBefore, notAfter: certificates[0].NotAfter,
		issuerKey: certificates[1].RawSubjectPublicKeyInfo,
	}
	for _, certificate := range certificates[1:] {
		if certificate.NotBefore.After(c.notBefore) {
			c.notBefore = certificate.NotBefore
		}
		if certificate.NotAfter.Before(c.notAfter) {
			c.notAfter = certificate.NotAfter
		}
	}
	return c
}

// outlasts compares the ends, then the beginnings.
func (c *trustedChain) outlasts(other *trustedChain) bool {
	if ends := c.notAfter.Compare(other.notAfter); ends != 0 {
		return ends > 0
	}
	return c.notBefore.Before(other.notBefore)
}

// intermediatePool is the configured intermediate certificates and those sent. The pool
// is copied only for one that is not yet in it.
func (r *Roots) intermediatePool(sent [][]byte) (*x509.CertPool, error) {
	pool := r.intermediates
	for i, der := range sent {
		if len(der) > attest.MaxCertificate {
			return nil, attest.Refuse(attest.RuleSize, "intermediate %d has %d bytes", i, len(der))
		}
		if _, known := r.knownIntermediates[string(der)]; known {
			continue
		}
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, attest.Refuse(attest.RuleEKCertificate, "intermediate %d: %v", i, err)
		}
		if !isAllowedHostSentKey(c.PublicKey) {
			return nil, attest.Refuse(attest.RuleEKCertificate, "intermediate %d has an unsupported key size", i)
		}
		if pool == r.intermediates {
			pool = pool.Clone()
		}
		r.subjects.canonicalizeIssuer(c)
		pool.AddCert(c)
	}
	return pool, nil
}
