// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"crypto/sha256"
)

// Binding holds everything that a quote attests to in addition to the PCRs.
type Binding struct {
	Kind Kind
	// Secret is the challenge's secret: either the output of TPM2_ActivateCredential or the
	// plaintext nonce.
	Secret       []byte
	Audience     string
	Keys         [][]byte          // DER SubjectPublicKeyInfo, in ascending order
	EventLogHash [sha256.Size]byte // zero if the firmware provides no event log
	Ticket       Ticket            // nil if the login has no ticket
}

// absentHash is the all-zero hash that represents a missing part of a binding.
var absentHash [sha256.Size]byte

// QuoteBinding computes the qualifyingData for TPM2_Quote. It hashes each part of b, and then
// hashes the concatenated results. Each part thus has a fixed position, so different bindings never
// have the same encoding. A missing part is represented by 32 zero bytes.
func QuoteBinding(b Binding) [sha256.Size]byte {
	purpose := sha256.Sum256([]byte("omen/1/quote/" + string(b.Kind)))
	secret := sha256.Sum256(b.Secret)
	audience := sha256.Sum256([]byte(b.Audience))
	keys := hashKeys(b.Keys)
	ticket := absentHash
	if b.Ticket != nil {
		ticket = sha256.Sum256(b.Ticket)
	}
	parts := make([]byte, 0, 6*sha256.Size)
	for _, part := range [][sha256.Size]byte{purpose, secret, audience, keys, b.EventLogHash, ticket} {
		parts = append(parts, part[:]...)
	}
	return sha256.Sum256(parts)
}

// CertifyBinding computes the qualifyingData for TPM2_Certify of key. The result binds the key to
// the challenge kind, secret and audience in b.
func CertifyBinding(b Binding, key []byte) [sha256.Size]byte {
	purpose := sha256.Sum256([]byte("omen/1/certify/" + string(b.Kind)))
	secret := sha256.Sum256(b.Secret)
	audience := sha256.Sum256([]byte(b.Audience))
	spki := sha256.Sum256(key)
	parts := make([]byte, 0, 4*sha256.Size)
	for _, part := range [][sha256.Size]byte{purpose, secret, audience, spki} {
		parts = append(parts, part[:]...)
	}
	return sha256.Sum256(parts)
}

// hashKeys returns SHA-256(count ‖ SHA-256(key)…), where count is one byte. It returns absentHash
// if there are no keys.
func hashKeys(keys [][]byte) [sha256.Size]byte {
	if len(keys) == 0 {
		return absentHash
	}
	buf := make([]byte, 1, 1+len(keys)*sha256.Size)
	buf[0] = byte(len(keys))
	for _, k := range keys {
		h := sha256.Sum256(k)
		buf = append(buf, h[:]...)
	}
	return sha256.Sum256(buf)
}
