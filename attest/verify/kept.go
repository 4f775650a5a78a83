// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"slices"
	"sync/atomic"
	"time"
)

// issuerGroup are the configured intermediate certificates of one subject. Of whole,
// what is above an EK certificate is for package x509 to find.
type issuerGroup struct {
	list            []*cachedIssuer
	needsFullVerify bool
}

// cachedIssuer is one of them with what was last found above it: the signatures there
// need no check for every EK.
type cachedIssuer struct {
	certificate *x509.Certificate
	cache       atomic.Pointer[issuerChains]
}

// issuerChains is every chain from an issuer to a root, at any time between from and
// until, the latter excluded. A zero time is no bound.
type issuerChains struct {
	from, until     time.Time
	chains          [][]*x509.Certificate // the issuer first
	needsFullVerify bool                  // as in issuers
}

// constraintExtensions are the extensions by which a certificate restricts what is below
// it: name constraints, policy mappings, policy constraints, inhibit anyPolicy
// (RFC 5280, 4.2.1). Package x509 weighs them over the whole chain.
var constraintExtensions = [...]asn1.ObjectIdentifier{{2, 5, 29, 30}, {2, 5, 29, 33}, {2, 5, 29, 36}, {2, 5, 29, 54}}

func hasConstraints(c *x509.Certificate) bool {
	for _, e := range c.Extensions {
		if slices.ContainsFunc(constraintExtensions[:], e.Id.Equal) {
			return true
		}
	}
	return false
}

// cachedChains are the chains that package x509 would find for an EK certificate
// with no other intermediates than the configured ones, at the cost of one
// signature check if all issuers of its name have one key. None means that package
// x509 must be asked: there may be some all the same.
func (r *Roots) cachedChains(ek *x509.Certificate, now time.Time) (chains [][]*x509.Certificate) {
	group := r.issuersBySubject[string(ek.RawIssuer)]
	if group == nil || group.needsFullVerify || !r.canUseCache(ek, now) {
		return nil
	}
	var verifiedKey []byte
	for _, issuer := range group.list {
		key := issuer.certificate.RawSubjectPublicKeyInfo
		if !bytes.Equal(key, verifiedKey) && ek.CheckSignatureFrom(issuer.certificate) != nil {
			continue
		}
		verifiedKey = key
		cached := r.issuerChainsAt(issuer, now)
		if cached.needsFullVerify {
			return nil
		}
		for _, issuerChain := range cached.chains {
			if slices.ContainsFunc(issuerChain, func(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, ek.RawSubject) }) {
				return nil
			}
			chains = append(chains, append([]*x509.Certificate{ek}, issuerChain...))
		}
	}
	return chains
}

// canUseCache reports whether an EK certificate is valid for itself and without
// anything that bears on the certificates above it.
func (r *Roots) canUseCache(ek *x509.Certificate, now time.Time) bool {
	_, isRoot := r.rootRank[string(ek.Raw)]
	return !isRoot && !now.IsZero() && !now.Before(ek.NotBefore) && !now.After(ek.NotAfter) &&
		len(ek.UnhandledCriticalExtensions) == 0 && !hasConstraints(ek)
}

// issuerChainsAt is what stands above an issuer at a time. Two who ask at once for the
// first time both find it.
func (r *Roots) issuerChainsAt(issuer *cachedIssuer, now time.Time) *issuerChains {
	cached := issuer.cache.Load()
	if cached == nil || now.Before(cached.from) || !cached.until.IsZero() && !now.Before(cached.until) {
		cached = r.buildIssuerChains(issuer.certificate, now)
		issuer.cache.Store(cached)
	}
	return cached
}

func (r *Roots) buildIssuerChains(c *x509.Certificate, now time.Time) *issuerChains {
	result := &issuerChains{}
	result.from, result.until = r.stableInterval(now)
	chains, err := c.Verify(r.verifyOptions(r.intermediates, now))
	if err != nil {
		return result // nothing above it: no chain leads through it
	}
	for _, chain := range chains {
		result.needsFullVerify = result.needsFullVerify || slices.ContainsFunc(chain, hasConstraints)
		if satisfiesPathLengths(chain) {
			result.chains = append(result.chains, chain)
		}
	}
	return result
}

// satisfiesPathLengths reports whether each CA of a chain allows those below it, an EK
// certificate below the first (RFC 5280, 4.2.1.9).
func satisfiesPathLengths(chain []*x509.Certificate) bool {
	for casBelow, c := range chain {
		if c.BasicConstraintsValid && c.MaxPathLen >= 0 && casBelow > c.MaxPathLen {
			return false
		}
	}
	return true
}

// stableInterval is the time around now in which each configured certificate stays as
// valid as it is: until is excluded, and zero is no bound.
func (r *Roots) stableInterval(now time.Time) (from, until time.Time) {
	i, exact := slices.BinarySearchFunc(r.validityChanges, now, time.Time.Compare)
	if exact {
		i++
	}
	if i > 0 {
		from = r.validityChanges[i-1]
	}
	if i < len(r.validityChanges) {
		until = r.validityChanges[i]
	}
	return from, until
}

// buildIndex makes the issuers of the configured intermediates, and the times at which
// a certificate begins or ceases to be valid.
func (r *Roots) buildIndex(roots, intermediates []*x509.Certificate) {
	r.issuersBySubject, r.subjects = make(map[string]*issuerGroup), make(subjectIndex)
	register := func(c *x509.Certificate) *issuerGroup {
		r.subjects.add(c)
		// Its last valid moment is NotAfter itself.
		r.validityChanges = append(r.validityChanges, c.NotBefore, c.NotAfter.Add(1))
		name := string(c.RawSubject)
		if r.issuersBySubject[name] == nil {
			r.issuersBySubject[name] = &issuerGroup{}
		}
		return r.issuersBySubject[name]
	}
	for _, c := range roots {
		register(c).needsFullVerify = true
	}
	for _, c := range intermediates {
		group := register(c)
		if c.BasicConstraintsValid && c.IsCA && (c.KeyUsage == 0 || c.KeyUsage&x509.KeyUsageCertSign != 0) {
			group.list = append(group.list, &cachedIssuer{certificate: c})
		}
	}
	slices.SortFunc(r.validityChanges, time.Time.Compare)
	r.validityChanges = slices.CompactFunc(r.validityChanges, time.Time.Equal)
}
