// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"math/big"
	"math/bits"
	"slices"
)

// rocaPrimes are the small odd primes that the ROCA fingerprint tests. For every RSA key size, they
// divide the primorial that the flawed generator uses.
var rocaPrimes = [...]uint{
	3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37, 41, 43, 47, 53, 59, 61, 67, 71, 73, 79, 83, 89,
	97, 101, 103, 107, 109, 113, 127, 131, 137, 139, 149, 151, 157, 163, 167,
}

// hasROCAFingerprint reports whether modulus has the fingerprint of the flawed key generator in
// some TPMs (CVE-2017-15361): it is a power of 65537 modulo each of rocaPrimes. About one in 2^27
// properly generated moduli is a false positive.
func hasROCAFingerprint(modulus *big.Int) bool {
	for primes := rocaPrimes[:]; len(primes) > 0; {
		product, n := wordProduct(primes)
		residue := mod(modulus, product)
		for _, p := range primes[:n] {
			if !isPowerOf65537(residue%p, p) {
				return false
			}
		}
		primes = primes[n:]
	}
	return true
}

// wordProduct multiplies as many leading elements of numbers as fit into a machine word. It returns
// the product and the number of elements used. The caller then needs only one big-number division
// for all of these factors.
func wordProduct(numbers []uint) (product uint, n int) {
	product = 1
	for _, factor := range numbers {
		high, low := bits.Mul(product, factor)
		if high != 0 {
			break
		}
		product = low
		n++
	}
	return product, n
}

// mod returns n modulo m. n must not be negative.
func mod(n *big.Int, m uint) (residue uint) {
	for _, word := range slices.Backward(n.Bits()) {
		residue = bits.Rem(residue, uint(word), m)
	}
	return residue
}

func isPowerOf65537(n, p uint) bool {
	for x := uint(1); ; {
		if x == n {
			return true
		}
		x = x * (65537 % p) % p
		if x == 1 {
			return false
		}
	}
}
