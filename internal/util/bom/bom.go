// SPDX-License-Identifier: Apache-2.0

// Package bom decodes text that may start with a byte order mark, as files saved on Windows do.
package bom

import (
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Decode returns text without its byte order mark. If the mark indicates UTF-16, Decode converts the
// text to UTF-8. Text without a mark is returned unchanged, even if it is not valid UTF-8.
func Decode(text []byte) []byte {
	decoded, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), text) // damaged UTF-16 becomes U+FFFD, and is not an error
	return decoded
}
