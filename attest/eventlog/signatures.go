// SPDX-License-Identifier: Apache-2.0

package eventlog

import "bytes"

// hasSignature reports whether the UEFI signature database contains entry. The entry must equal a
// complete EFI_SIGNATURE_DATA in one of the EFI_SIGNATURE_LISTs (UEFI, "Signature Database").
func hasSignature(database, entry []byte) bool {
	c := &cursor{rest: database}
	for len(c.rest) > 0 {
		c.take(16) // skip SignatureType
		listSize := uint64(c.uint32())
		headerSize := uint64(c.uint32())
		entrySize := uint64(c.uint32())
		if c.truncated || entrySize == 0 || listSize < 28+headerSize {
			return false
		}
		c.take(headerSize)
		for entries := c.take(listSize - 28 - headerSize); uint64(len(entries)) >= entrySize; entries = entries[entrySize:] {
			if bytes.Equal(entries[:entrySize], entry) {
				return true
			}
		}
	}
	return false
}
