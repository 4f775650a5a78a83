// SPDX-License-Identifier: Apache-2.0

package joindoc

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
)

// Fingerprint is the hex SHA-256 digest of a root certificate, parsed from a command-line flag.
type Fingerprint string

// UnmarshalText accepts hex digits in either case, with or without the colons that openssl prints.
func (f *Fingerprint) UnmarshalText(text []byte) error {
	sum, err := hex.DecodeString(strings.ReplaceAll(string(text), ":", ""))
	if err != nil || len(sum) != sha256.Size {
		return fmt.Errorf("%.100q is not a SHA-256 fingerprint of 64 hex digits", text)
	}
	*f = Fingerprint(hex.EncodeToString(sum))
	return nil
}

// Digests converts fingerprints to the plain strings that hosts report.
func Digests(fingerprints []Fingerprint) (digests []string) {
	for _, f := range fingerprints {
		digests = append(digests, string(f))
	}
	return digests
}
