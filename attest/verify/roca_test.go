// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"crypto/rand"
	"math/big"
	"testing"

	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
)

// referenceROCACheck is a simple implementation of the ROCA fingerprint test that uses only
// math/big.
func referenceROCACheck(n *big.Int) bool {
	for _, prime := range verify.ROCAPrimes() {
		p := big.NewInt(int64(prime))
		power := big.NewInt(1)
		found := false
		residue := new(big.Int).Mod(n, p)
		for range prime {
			found = found || power.Cmp(residue) == 0
			power.Mul(power, big.NewInt(65537)).Mod(power, p)
		}
		if !found {
			return false
		}
	}
	return true
}

func TestROCAFingerprintMatchesReference(t *testing.T) {
	weakModulus := rocaModulus(t)
	numbers := []*big.Int{weakModulus, new(big.Int).Add(weakModulus, big.NewInt(2)), big.NewInt(1), big.NewInt(0), big.NewInt(65537)}
	product := big.NewInt(1)
	for _, p := range verify.ROCAPrimes() {
		product.Mul(product, new(big.Int).SetUint64(uint64(p)))
	}
	// For each prime p, add numbers that have the same residues as the ROCA modulus, except modulo
	// p.
	for _, p := range verify.ROCAPrimes() {
		step := new(big.Int).Div(product, new(big.Int).SetUint64(uint64(p)))
		for n := new(big.Int).Add(weakModulus, step); len(numbers) < 4000 && n.Cmp(weakModulus) != 0; n = new(big.Int).Add(n, step) {
			numbers = append(numbers, n)
			if new(big.Int).Mod(new(big.Int).Sub(n, weakModulus), product).Sign() == 0 {
				break
			}
		}
	}
	for range 1000 {
		n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 2048))
		must.OK(t, err)
		numbers = append(numbers, n)
	}
	numMatches := 0
	for _, n := range numbers {
		want := referenceROCACheck(n)
		if want {
			numMatches++
		}
		if got := verify.HasROCAFingerprint(n); got != want {
			t.Errorf("%x: %t", n, got)
		}
	}
	if numMatches < 10 || numMatches == len(numbers) {
		t.Errorf("%d of %d numbers have the fingerprint: the test is vacuous", numMatches, len(numbers))
	}
}

func BenchmarkROCA(b *testing.B) {
	flawed := rocaModulus(b)
	b.ReportAllocs()
	for b.Loop() {
		verify.HasROCAFingerprint(flawed)
	}
}
