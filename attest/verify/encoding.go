// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"math/big"
)

// signedCertificate is a certificate taken apart as far as somebody can write it anew without
// its issuer: what is signed stands in one piece.
type signedCertificate struct {
	TBS, Algorithm asn1.RawValue
	Signature      asn1.BitString
}

// splitCertificate refuses what package x509 overlooks: bits or elements that the issuer
// did not write. The certificate would be as good with them, under another hash.
func splitCertificate(der []byte) (*signedCertificate, error) {
	c := new(signedCertificate)
	if _, err := asn1.Unmarshal(der, c); err != nil {
		return nil, err
	}
	if c.Signature.BitLength%8 != 0 {
		return nil, errors.New("signature has unused bits")
	}
	if reencoded, err := asn1.Marshal(*c); err != nil || !bytes.Equal(reencoded, der) {
		return nil, errors.New("has trailing data after the signature")
	}
	return c, nil
}

// mirrorHash is the SHA-256 of the certificate with the other signature that follows
// from an ECDSA signature: (r, n-s) verifies where (r, s) does. Zero where the issuer
// signs with RSA, which has one signature only.
func (c *signedCertificate) mirrorHash(issuerKey []byte) (sum [sha256.Size]byte, err error) {
	issuer, err := x509.ParsePKIXPublicKey(issuerKey)
	if err != nil {
		return sum, err
	}
	key, ok := issuer.(*ecdsa.PublicKey)
	if !ok {
		return sum, nil
	}
	var signature struct{ R, S *big.Int }
	if _, err := asn1.Unmarshal(c.Signature.Bytes, &signature); err != nil {
		return sum, err
	}
	signature.S.Sub(key.Params().N, signature.S)
	mirrored, err := asn1.Marshal(signature)
	if err != nil {
		return sum, err
	}
	der, err := asn1.Marshal(signedCertificate{c.TBS, c.Algorithm, asn1.BitString{Bytes: mirrored, BitLength: 8 * len(mirrored)}})
	return sha256.Sum256(der), err
}
