// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"os"
	"slices"

	"funlab.casa/omen/internal/util/safefs"
)

const maxKeySize = 64 << 10

// readKey returns the public key in a certificate or key file, in DER. keylime-policy only logs a
// file that it cannot use, so the caller must look for the key in the resulting policy.
func readKey(file string) ([]byte, error) {
	data, err := safefs.ReadFile(file, maxKeySize)
	if err != nil {
		return nil, err
	}
	if block, rest := pem.Decode(data); block != nil && !bytes.Contains(rest, []byte("-----BEGIN")) {
		data = block.Bytes
	}
	if certificate, err := x509.ParseCertificate(data); err == nil {
		data = certificate.RawSubjectPublicKeyInfo
	}
	key, err := x509.ParsePKIXPublicKey(data)
	if err != nil {
		return nil, errors.New("not a single certificate or public key in PEM or DER format")
	}
	return x509.MarshalPKIXPublicKey(key)
}

func copyKeyFile(source, target string) error {
	data, err := safefs.ReadFile(source, maxKeySize)
	if err != nil {
		return err
	}
	return os.WriteFile(target, data, 0o600)
}

// parseKeyring returns the keys in a policy's verification-keys. Like Keylime, it finds no keys in
// a value that has another format.
func parseKeyring(text string) (keys []string) {
	var keyring struct{ Pubkeys [][]byte }
	if json.Unmarshal([]byte(text), &keyring) != nil {
		return nil
	}
	for _, key := range keyring.Pubkeys {
		keys = append(keys, string(key))
	}
	return keys
}

// acceptsSignature reports whether one of the policy's keys has signed a file's SHA-256 digest.
func (r rules) acceptsSignature(hexDigest, hexSignature string) bool {
	const headerSize = 9 // type, version, hash algorithm, key ID and length
	digest, digestErr := hex.DecodeString(hexDigest)
	signature, signatureErr := hex.DecodeString(hexSignature)
	if digestErr != nil || signatureErr != nil || len(signature) <= headerSize {
		return false
	}
	return slices.ContainsFunc(r.keys, func(der string) bool {
		key, _ := x509.ParsePKIXPublicKey([]byte(der)) // an invalid key accepts nothing
		switch key := key.(type) {
		case *rsa.PublicKey:
			return rsa.VerifyPKCS1v15(key, crypto.SHA256, digest, signature[headerSize:]) == nil
		case *ecdsa.PublicKey:
			return ecdsa.VerifyASN1(key, digest, signature[headerSize:])
		}
		return false
	})
}
