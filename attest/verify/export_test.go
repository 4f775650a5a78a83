// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"math/big"
	"time"
)

// CountCachedChains returns the number of chains that cachedChains finds for the certificate ek.
// Zero means that verification falls back to crypto/x509.
func (r *Roots) CountCachedChains(ek []byte, now time.Time) (int, error) {
	c, _, err := parseCertificate(ek)
	if err != nil {
		return 0, err
	}
	if _, err := extractTPMName(c); err != nil {
		return 0, err
	}
	return len(r.cachedChains(c, now)), nil
}

// HasROCAFingerprint exports hasROCAFingerprint for the external tests.
func HasROCAFingerprint(modulus *big.Int) bool { return hasROCAFingerprint(modulus) }

// ROCAPrimes exports rocaPrimes for the external tests.
func ROCAPrimes() []uint { return rocaPrimes[:] }
