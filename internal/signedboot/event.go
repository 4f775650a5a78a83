// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"bytes"
	"crypto"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"strings"
	"unicode/utf16"

	"funlab.casa/omen/attest/eventlog"
)

// An event is one measurement, with the hash function of its bank.
type event struct {
	eventlog.Event
	hash crypto.Hash
}

// eventsOf returns the events that extend pcr.
func eventsOf(log *eventlog.Log, hash crypto.Hash, pcr int) iter.Seq[event] {
	return func(yield func(event) bool) {
		for e := range log.Events() {
			if e.Extends() && e.PCR == pcr && !yield(event{e, hash}) {
				return
			}
		}
	}
}

// measures reports whether the event's digest is the hash of data.
func (e event) measures(data []byte) bool {
	h := e.hash.New()
	h.Write(data)
	return bytes.Equal(h.Sum(nil), e.Digest)
}

// hashedPart returns the bytes that the event has measured, given those in the log. Some versions
// of shim, GRUB and systemd-boot log one byte more or less than they hash.
func (e event) hashedPart(logged []byte) ([]byte, bool) {
	shorter := logged[:max(len(logged)-1, 0)]
	longer := append(slices.Clip(logged), 0)
	for _, candidate := range [][]byte{logged, shorter, longer} {
		if e.measures(candidate) {
			return candidate, true
		}
	}
	return nil, false
}

func (e event) isSeparator() bool {
	return e.measures([]byte{0, 0, 0, 0}) || e.measures([]byte{0xff, 0xff, 0xff, 0xff})
}

// description returns the first printable ASCII characters of the event's data, which may be UTF-16.
func (e event) description() string {
	const tagHeaderSize, maxLength = 8, 64
	data := e.Data
	if len(data) >= tagHeaderSize && int(binary.LittleEndian.Uint32(data[4:])) == len(data)-tagHeaderSize {
		data = data[tagHeaderSize:] // a tagged event starts with an ID and a size
	}
	text := slices.DeleteFunc(slices.Clone(data), func(b byte) bool { return b < ' ' || b > '~' })
	return string(text[:min(len(text), maxLength)])
}

func (e event) unreadable(reason string) error {
	return fmt.Errorf("PCR %d: event %d %s", e.PCR, e.Index, reason)
}

// decodeUTF16 decodes little-endian text, and removes trailing NULs. It rejects other NULs and
// invalid surrogates, so that the result drops or replaces no other character.
func decodeUTF16(data []byte) (string, bool) {
	if len(data)%2 != 0 {
		return "", false
	}
	units := make([]uint16, len(data)/2)
	for i := range units {
		units[i] = binary.LittleEndian.Uint16(data[2*i:])
	}
	text := strings.TrimRight(string(utf16.Decode(units)), "\x00")
	return text, !strings.ContainsAny(text, "\x00\ufffd")
}
