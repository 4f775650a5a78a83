// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/x509"
	"errors"
	"slices"

	"funlab.casa/omen/attest"
)

// chainRefusal returns the refusal for an EK certificate that crypto/x509 could not verify. If a CA
// is missing from the chain, the refusal names that CA.
func (r *Roots) chainRefusal(ek *x509.Certificate, hostIntermediates [][]byte, cause error) error {
	var top *x509.Certificate
	if errors.As(cause, new(x509.UnknownAuthorityError)) {
		top = r.topOfIncompleteChain(ek, hostIntermediates)
	}
	switch {
	case top == nil:
		return attest.Refuse(attest.RuleEKCertificate, "chain: %v", cause)
	case bytes.Equal(top.RawIssuer, top.RawSubject):
		return attest.Refuse(attest.RuleEKCertificate, "chain ends at a root that is not trusted: %s", attest.DescribeIssuer(top))
	}
	return attest.Refuse(attest.RuleEKCertificate, "chain is incomplete: missing issuer %s", attest.DescribeIssuer(top))
}

// topOfIncompleteChain follows the issuers of an EK certificate as far as it can, and returns the
// last certificate that it finds. It returns nil if it reaches a trusted root. It searches both the
// configured certificates and those that the host sent.
//
// Certificates are matched by name and key ID only. No signatures are verified, because the result
// is only used to explain a refusal.
func (r *Roots) topOfIncompleteChain(ek *x509.Certificate, hostIntermediates [][]byte) *x509.Certificate {
	var hostCerts []*x509.Certificate
	for _, der := range hostIntermediates {
		if c, err := x509.ParseCertificate(der); err == nil {
			hostCerts = append(hostCerts, c)
		}
	}
	top := ek
	for range maxChainLength {
		issuer := findIssuer(top, slices.Concat(r.subjects[normalizeName(top.Issuer)], hostCerts))
		if issuer == nil || issuer == top {
			return top
		}
		if _, trusted := r.rootRank[string(issuer.Raw)]; trusted {
			return nil
		}
		top = issuer
	}
	return nil
}

// findIssuer returns the first candidate whose subject and key ID match the issuer of c, or nil.
// The key ID distinguishes CAs that share a name, as Google's CAs do.
func findIssuer(c *x509.Certificate, candidates []*x509.Certificate) *x509.Certificate {
	name := normalizeName(c.Issuer)
	for _, candidate := range candidates {
		hasKeyIDs := len(c.AuthorityKeyId) > 0 && len(candidate.SubjectKeyId) > 0
		if hasKeyIDs && !bytes.Equal(c.AuthorityKeyId, candidate.SubjectKeyId) {
			continue
		}
		if normalizeName(candidate.Subject) == name {
			return candidate
		}
	}
	return nil
}
