// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"crypto/x509"
	"strconv"
	"time"

	"funlab.casa/omen/attest"
)

// noExpiry returns the date of a certificate that never expires (RFC 5280, 4.1.2.5).
func noExpiry() time.Time { return time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC) }

// expiries holds the real NotAfter of certificates whose expiry is hidden from crypto/x509.
//
// Whether an expired chain counts depends on the class of its root, but crypto/x509 does not build
// a chain through an expired certificate. It therefore sees no expiry dates, and selectChain checks
// them instead. All other checks, including NotBefore, stay with crypto/x509.
type expiries map[*x509.Certificate]time.Time

// hide records the expiry of c, and removes it from c. c must not be shared yet.
func (e expiries) hide(c *x509.Certificate) {
	e[c] = c.NotAfter
	c.NotAfter = noExpiry()
}

// expiryOf returns the real expiry of a certificate that is configured, or that the host sent. For
// any other certificate it returns the zero time, which makes its chain invalid.
func (r *Roots) expiryOf(c *x509.Certificate, sent expiries) time.Time {
	if expiry, isConfigured := r.expiries[c]; isConfigured {
		return expiry
	}
	return sent[c]
}

// selectChain returns the chain that decides the class of an EK at the time now. chains must not be
// empty.
//
// If some chains are valid, it returns the weakest of them. Otherwise it goes back to the last
// moment at which a chain was valid, and takes the weakest chain of that moment, so that an expiry
// of all chains never improves the class. That chain counts only if its class is hardware: a chip
// outlives its certificate, and no vendor renews one.
func selectChain(chains []*trustedChain, now time.Time) (*trustedChain, error) {
	if valid := weakestValidAt(chains, now); valid != nil {
		return valid, nil
	}
	var last *trustedChain
	for _, c := range chains {
		if c.isValidAt(c.notAfter) && (last == nil || c.notAfter.After(last.notAfter)) {
			last = c
		}
	}
	if last == nil {
		return nil, attest.Refuse(attest.RuleEKCertificate, "%s, before the rest of its chain became valid", chains[0].describeExpiry())
	}
	last = weakestValidAt(chains, last.notAfter)
	if last.class != attest.ClassHardware {
		return nil, attest.Refuse(attest.RuleEKCertificate, "%s, and a TPM of class %s needs a chain that is still valid", last.describeExpiry(), last.class)
	}
	last.notAfter = noExpiry() // callers may cache the result until notAfter
	return last, nil
}

// weakestValidAt returns the chain with the weakest class among those that are valid at the given
// time, or nil. If several chains tie, it picks the chain that is valid longest.
func weakestValidAt(chains []*trustedChain, at time.Time) (best *trustedChain) {
	for _, class := range rootClasses {
		for _, c := range chains {
			if c.class == class && c.isValidAt(at) && (best == nil || c.outlasts(best)) {
				best = c
			}
		}
		if best != nil {
			return best
		}
	}
	return nil
}

func (c *trustedChain) isValidAt(at time.Time) bool {
	return !at.Before(c.notBefore) && !at.After(c.notAfter)
}

// describeExpiry names the certificate of the chain that expires first, and its expiry.
func (c *trustedChain) describeExpiry() string {
	name := "the EK certificate"
	if c.firstExpiringCA != nil {
		name = "the CA " + strconv.Quote(sanitize(c.firstExpiringCA.Subject.String(), 256))
	}
	return name + " expired at " + c.notAfter.UTC().Format(time.RFC3339)
}
