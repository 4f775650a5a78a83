// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"time"

	"funlab.casa/omen/attest"
)

// maxChainLength is the maximum number of certificates in a chain, counting the EK certificate, the
// intermediates and the root.
const maxChainLength = 1 + attest.MaxIntermediates + 1

// trustedChain summarizes a verified chain from an EK certificate to a trusted root.
type trustedChain struct {
	class               attest.EKClass
	notBefore, notAfter time.Time
	firstExpiringCA     *x509.Certificate   // the CA that expires at notAfter; nil if the EK certificate does
	issuerKey           []byte              // DER SubjectPublicKeyInfo of the EK certificate's issuer
	hostIntermediates   [][sha256.Size]byte // hashes of the intermediates that only the host supplied
	allowsUnnamedTPM    bool                // whether the root is googleConfidentialVMRoot
}

// googleConfidentialVMRoot is the SHA-256 of the DER SubjectPublicKeyInfo of Google's "EK/AK CA
// Root", which certifies the keys of Confidential VMs. Certificates under this root neither name
// the TPM nor have an extended key usage, so only the key usage distinguishes an EK from an AK.
const googleConfidentialVMRoot = "56a613f57126a385dd6949294e93b0b566f96ab0573be0c2368e6f5ca779831f"

// verifyChain returns a chain from the EK certificate to a trusted root, using the configured
// intermediates and those that the host sent. It checks, in order, that:
//
//   - r is not nil or the zero value
//   - the intermediates from the host are acceptable, see intermediatePool
//   - a chain to a trusted root exists in which no certificate becomes valid after now
//   - the chain has between two and maxChainLength certificates
//   - the chain has not expired, unless its class is hardware
//
// If there are several chains, selectChain picks one. If the host sent only configured
// intermediates, verifyChain first tries cachedChains, which avoids verifying the CA certificates'
// signatures again.
func (r *Roots) verifyChain(ek *x509.Certificate, hostIntermediates [][]byte, now time.Time) (*trustedChain, error) {
	if r == nil || r.roots == nil {
		return nil, attest.Refuse(attest.RuleEKCertificate, "no trusted roots are configured: set builtin_roots or hardware_roots in config")
	}
	if now.IsZero() { // as in crypto/x509
		now = time.Now()
	}
	r.subjects.canonicalizeIssuer(ek)
	sent := expiries{}
	sent.hide(ek)
	pool, err := r.intermediatePool(hostIntermediates, sent)
	if err != nil {
		return nil, err
	}
	if pool == r.intermediates {
		if found := r.summarizeChains(r.cachedChains(ek, now), sent); found != nil {
			return selectChain(found, now)
		}
	}
	chains, err := ek.Verify(r.verifyOptions(pool, now))
	if err != nil {
		return nil, r.chainRefusal(ek, hostIntermediates, err)
	}
	if found := r.summarizeChains(chains, sent); found != nil {
		return selectChain(found, now)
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

// summarizeChains summarizes the given chains. It ignores chains that have an invalid length or do
// not end at a configured root.
func (r *Roots) summarizeChains(chains [][]*x509.Certificate, sent expiries) (summaries []*trustedChain) {
	for _, certificates := range chains {
		rank, known := r.rootRank[string(certificates[len(certificates)-1].Raw)]
		// A chain of length one is an EK certificate that was configured as its own root. No vendor
		// has certified it.
		if known && len(certificates) >= 2 && len(certificates) <= maxChainLength {
			summaries = append(summaries, r.newTrustedChain(rootClasses[rank], certificates, sent))
		}
	}
	return summaries
}

// unconfiguredIntermediateHashes returns the SHA-256 of each certificate in intermediates that is not a
// configured intermediate.
func (r *Roots) unconfiguredIntermediateHashes(intermediates []*x509.Certificate) (sums [][sha256.Size]byte) {
	for _, c := range intermediates {
		if _, known := r.knownIntermediates[string(c.Raw)]; !known {
			sums = append(sums, sha256.Sum256(c.Raw))
		}
	}
	return sums
}

// newTrustedChain summarizes a verified chain that starts with the EK certificate. Its validity
// period is the intersection of the validity periods of all certificates.
func (r *Roots) newTrustedChain(class attest.EKClass, certificates []*x509.Certificate, sent expiries) *trustedChain {
	rootKeyHash := sha256.Sum256(certificates[len(certificates)-1].RawSubjectPublicKeyInfo)
	c := &trustedChain{
		class: class, allowsUnnamedTPM: hex.EncodeToString(rootKeyHash[:]) == googleConfidentialVMRoot,
		notBefore: certificates[0].NotBefore, notAfter: r.expiryOf(certificates[0], sent),
		hostIntermediates: r.unconfiguredIntermediateHashes(certificates[1 : len(certificates)-1]),
		issuerKey:         certificates[1].RawSubjectPublicKeyInfo,
	}
	for _, certificate := range certificates[1:] {
		if certificate.NotBefore.After(c.notBefore) {
			c.notBefore = certificate.NotBefore
		}
		if expiry := r.expiryOf(certificate, sent); expiry.Before(c.notAfter) {
			c.notAfter = expiry
			c.firstExpiringCA = certificate
		}
	}
	return c
}

// outlasts reports whether c expires later than other. If both expire at the same time, it reports
// whether c became valid earlier.
func (c *trustedChain) outlasts(other *trustedChain) bool {
	if order := c.notAfter.Compare(other.notAfter); order != 0 {
		return order > 0
	}
	return c.notBefore.Before(other.notBefore)
}

// intermediatePool returns a pool of the configured intermediates and those that the host sent.
// Each certificate from the host must be within the size limit. Unless it is already configured, it
// must also parse and have an allowed key, and its expiry is moved to sent.
//
// If the host sent nothing new, the result is r.intermediates itself and not a copy.
func (r *Roots) intermediatePool(hostIntermediates [][]byte, sent expiries) (*x509.CertPool, error) {
	pool := r.intermediates
	for i, der := range hostIntermediates {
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
		sent.hide(c)
		pool.AddCert(c)
	}
	return pool, nil
}
