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

// signedCertificate is the outer structure of an X.509 certificate. An attacker can re-encode this
// structure without the issuer's key. The signed part, TBS, is left unparsed.
type signedCertificate struct {
	TBS, Algorithm asn1.RawValue
	Signature      asn1.BitString
}

// splitCertificate parses the outer structure of a certificate. It rejects unused bits in the
// signature and extra elements after it. crypto/x509 ignores both, so an attacker could otherwise
// use them to give a valid certificate a different hash.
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

// mirrorHash returns the SHA-256 that the certificate would have if its ECDSA signature (r, s) were
// replaced by the equally valid (r, n-s). It returns zero if the issuer's key is not ECDSA. An RSA
// signature has no such second form.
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
