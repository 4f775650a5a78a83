// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"math/big"
	"time"
)

// CountCachedChains is how many chains are found without checking the signatures above the
// issuer; 0 says that package x509 is asked.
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

// HasROCAFingerprint is roca, and ROCAPrimes what it goes by.
func HasROCAFingerprint(modulus *big.Int) bool { return hasROCAFingerprint(modulus) }

func ROCAPrimes() []uint { return rocaPrimes[:] }
