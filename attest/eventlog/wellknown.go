// SPDX-License-Identifier: Apache-2.0

package eventlog

import "bytes"

// digestSet holds the digests of well-known event data. Such events are recognized only by their
// digest, so that a forged event type or forged data can neither hide nor imitate them.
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

// The data of separator events, which mark the boundary between the firmware and the code that it
// starts (TCG PC Client Platform Firmware Profile, "EV_SEPARATOR"). A separator that signals a
// firmware error has different data.
const (
	separatorZeros = "\x00\x00\x00\x00"
	separatorOnes  = "\xff\xff\xff\xff"
)

func (b bank) separatorDigests() digestSet { return b.newDigestSet(separatorZeros, separatorOnes) }

// nonCodeDigests returns the digests of the well-known events in PCRs 2 and 4 that do not represent
// code.
func (b bank) nonCodeDigests() digestSet {
	return b.newDigestSet(separatorZeros, separatorOnes,
		"Calling EFI Application from Boot Option",
		"Returning from EFI Application from Boot Option",
		"BOOT ATTEMPTS OMITTED",
	)
}
