// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"math/big"
)

// RandomRSAPublicKey returns an RSA public key with the given size and exponent. Its modulus is a
// random odd number, for which no private key is known.
func RandomRSAPublicKey(bits, exponent int) (*rsa.PublicKey, error) {
	n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), uint(bits)))
	if err != nil {
		return nil, err
	}
	n.SetBit(n, 0, 1)      // make the modulus odd
	n.SetBit(n, bits-1, 1) // make the modulus exactly bits long
	return &rsa.PublicKey{N: n, E: exponent}, nil
}

// ROCAKey generates an RSA-2048 public key in the same way as the flawed generator of
// CVE-2017-15361. Both primes have the form k·M + (65537^a mod M), where M is the product of the
// first 126 primes.
func ROCAKey() (*rsa.PublicKey, error) {
	m := big.NewInt(1)
	for n, numPrimes := int64(2), 0; numPrimes < 126; n++ {
		if big.NewInt(n).ProbablyPrime(0) {
			m.Mul(m, big.NewInt(n))
			numPrimes++
		}
	}
	for {
		p, err := rocaPrime(m)
		if err != nil {
			return nil, err
		}
		q, err := rocaPrime(m)
		if err != nil {
			return nil, err
		}
		if n := p.Mul(p, q); n.BitLen() == 2048 {
			return &rsa.PublicKey{N: n, E: 65537}, nil
		}
	}
}

func rocaPrime(m *big.Int) (*big.Int, error) {
	for {
		a, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 64))
		if err != nil {
			return nil, err
		}
		k, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), uint(1024-m.BitLen())))
		if err != nil {
			return nil, err
		}
		p := a.Exp(big.NewInt(65537), a, m)
		p.Add(p, k.Mul(k, m))
		if p.BitLen() == 1024 && p.ProbablyPrime(1) {
			return p, nil
		}
	}
}

// OffCurve returns the DER SubjectPublicKeyInfo of a P-256 key whose point is not on the curve.
func OffCurve() ([]byte, error) {
	key, err := P256.Generate()
	if err != nil {
		return nil, err
	}
	spki, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return nil, err
	}
	return flipBit(spki, -1), nil
}
