// SPDX-License-Identifier: Apache-2.0

package eventlog

import "bytes"

// digestSet are the digests of well-known data. They are recognised by digest alone,
// so that no claimed type or data can hide one or feign one.
type digestSet struct {
	digests []digestBuffer
	size    int
}

func (b bank) newDigestSet(data ...string) digestSet {
	s := digestSet{digests: make([]digestBuffer, len(data)), size: b.size}
	for i, d := range data {
		s.digests[i] = b.sum([]byte(d))
	}
	return s
}

func (s digestSet) contains(digest []byte) bool {
	for i := range s.digests {
		if bytes.Equal(s.digests[i][:s.size], digest) {
			return true
		}
	}
	return false
}

// Separators between what the firmware is and what it starts (TCG PC Client
// Platform Firmware Profile, "EV_SEPARATOR"). One that says error is neither.
const (
	separatorZeros = "\x00\x00\x00\x00"
	separatorOnes  = "\xff\xff\xff\xff"
)

func (b bank) separatorDigests() digestSet { return b.newDigestSet(separatorZeros, separatorOnes) }

// nonCodeDigests are what firmware measures into PCRs 2 and 4 that is no code.
func (b bank) nonCodeDigests() digestSet {
	return b.newDigestSet(separatorZeros, separatorOnes,
		"Calling EFI Application from Boot Option",
		"Returning from EFI Application from Boot Option",
		"BOOT ATTEMPTS OMITTED",
	)
}
