// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
)

// Keys returns the distinct public keys of the policy's keyring, in DER. Like Keylime, it finds no keys in a
// keyring that has another format.
func (p Policy) Keys() []string {
	var keyring struct{ Pubkeys [][]byte }
	if json.Unmarshal([]byte(p.Keyring), &keyring) != nil {
		return nil
	}
	var keys []string
	for _, key := range keyring.Pubkeys {
		keys = append(keys, string(key))
	}
	return sortedSet(keys)
}

// isSignedBy reports whether a key in DER has signed a file's SHA-256 digest.
func (e LogEntry) isSignedBy(der string) bool {
	const headerSize = 9 // type, version, hash algorithm, key ID and length
	digest, digestErr := hex.DecodeString(e.Digest)
	signature, signatureErr := hex.DecodeString(e.Signature)
	if digestErr != nil || signatureErr != nil || len(signature) <= headerSize {
		return false
	}
	key, _ := x509.ParsePKIXPublicKey([]byte(der)) // an invalid key accepts nothing
	switch key := key.(type) {
	case *rsa.PublicKey:
		return rsa.VerifyPKCS1v15(key, crypto.SHA256, digest, signature[headerSize:]) == nil
	case *ecdsa.PublicKey:
		return ecdsa.VerifyASN1(key, digest, signature[headerSize:])
	}
	return false
}
