// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"crypto/ecdsa"
	"encoding/asn1"
	"fmt"
	"math/big"
)

// An attacker can re-encode a certificate's signature so that it still verifies, without knowing
// the issuer's key. Each exported function in this file does so, and returns a certificate with the
// same content but a different hash.

// MirrorSignature replaces s in the certificate's ECDSA signature with n−s, where n is the order of
// the vendor's curve.
func (v *Vendor) MirrorSignature(der []byte) ([]byte, error) {
	key, ok := v.key.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("vendor signs with %T", v.key)
	}
	return rewriteSignature(der, func(c *signedCertificate) error {
		var signature struct{ R, S *big.Int }
		if _, err := asn1.Unmarshal(c.Signature.Bytes, &signature); err != nil {
			return err
		}
		signature.S.Sub(key.Params().N, signature.S)
		mirrored, err := asn1.Marshal(signature)
		c.Signature = asn1.BitString{Bytes: mirrored, BitLength: 8 * len(mirrored)}
		return err
	})
}

// AddUnusedBit shifts the certificate's signature left by one bit and marks the last bit of its BIT
// STRING as unused. The shift loses no information, because the first bit of a DER-encoded ECDSA
// signature is always zero.
func AddUnusedBit(der []byte) ([]byte, error) {
	return rewriteSignature(der, func(c *signedCertificate) error {
		n := len(c.Signature.Bytes)
		shifted := new(big.Int).SetBytes(c.Signature.Bytes)
		c.Signature = asn1.BitString{Bytes: shifted.Lsh(shifted, 1).FillBytes(make([]byte, n)), BitLength: 8*n - 1}
		return nil
	})
}

// AppendAfterSignature adds an extra ASN.1 element to the certificate, after its signature.
func AppendAfterSignature(der []byte) ([]byte, error) {
	var outer asn1.RawValue
	if _, err := asn1.Unmarshal(der, &outer); err != nil {
		return nil, fmt.Errorf("take certificate apart: %w", err)
	}
	return asn1.Marshal(asn1.RawValue{Tag: asn1.TagSequence, IsCompound: true, Bytes: append(outer.Bytes, 5, 0)})
}

func rewriteSignature(der []byte, mutate func(*signedCertificate) error) ([]byte, error) {
	var c signedCertificate
	if _, err := asn1.Unmarshal(der, &c); err != nil {
		return nil, fmt.Errorf("take certificate apart: %w", err)
	}
	if err := mutate(&c); err != nil {
		return nil, fmt.Errorf("write signature anew: %w", err)
	}
	return asn1.Marshal(c)
}
