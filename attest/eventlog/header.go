// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"

	"funlab.casa/omen/attest"
)

// These constants describe the log's header, which is its first event. The header is a
// TCG_PCR_EVENT, the event format of TPM 1.2 logs. Its data is a TCG_EfiSpecIdEvent (TCG PC Client
// Platform Firmware Profile, "TCG_EfiSpecIdEvent Structure").
const (
	specIDSignature = "Spec ID Event03\x00"
	sha1Size        = 20

	// maxAlgorithms limits how many algorithms a header may list. The TCG registry has fewer hash
	// algorithms than this.
	maxAlgorithms = 16
)

// digestSizes maps the hash algorithm IDs of the TCG Algorithm Registry to their digest sizes in
// bytes.
var digestSizes = map[uint16]uint16{
	0x0004: 20, // SHA-1
	0x000B: 32, // SHA-256
	0x000C: 48, // SHA-384
	0x000D: 64, // SHA-512
	0x0012: 32, // SM3-256
	0x0027: 32, // SHA3-256
	0x0028: 48, // SHA3-384
	0x0029: 64, // SHA3-512
}

// header lists the digest algorithms that events may use, and the digest size of each.
type header struct {
	count      int
	algorithms [maxAlgorithms]struct{ id, size uint16 }
}

// index returns the position of the algorithm id in the header, or -1 if it is not listed.
func (h *header) index(id uint16) int {
	for i := range h.count {
		if h.algorithms[i].id == id {
			return i
		}
	}
	return -1
}

func logRefusal(format string, args ...any) error {
	return attest.Refuse(attest.RuleEventLog, format, args...)
}

// readHeader parses the first event of a log. It rejects SHA-1-only logs, which start with an
// ordinary event or an older Spec ID event.
func readHeader(c *cursor) (h header, err error) {
	pcr := c.uint32()
	eventType := c.uint32()
	digest := c.take(sha1Size)
	data := c.take(uint64(c.uint32()))
	if c.truncated {
		return h, logRefusal("truncated in the first event")
	}
	if eventType != evNoAction || !bytes.HasPrefix(data, []byte(specIDSignature)) {
		return h, logRefusal("only has SHA-1 digests: not a crypto-agile log")
	}
	// The event log of a confidential VM (CCEL) numbers its registers from 1 instead of 0 (UEFI,
	// "Confidential Computing").
	if pcr == 1 {
		return h, logRefusal("this is a confidential VM's log (CCEL), not a TPM's")
	}
	if pcr != 0 || !bytes.Equal(digest, make([]byte, sha1Size)) {
		return h, logRefusal("header has PCR %d or a digest", pcr)
	}
	return readSpecID(&cursor{rest: data[len(specIDSignature):]})
}

// readSpecID parses the part of a TCG_EfiSpecIdEvent that follows the signature. It skips the
// platform class, version, errata and vendor information, which do not affect parsing.
func readSpecID(c *cursor) (h header, err error) {
	c.take(4 + 1 + 1 + 1 + 1) // platformClass, specVersionMinor, specVersionMajor, specErrata, uintnSize
	count := c.uint32()
	if count == 0 || count > maxAlgorithms {
		return h, logRefusal("header has %d algorithms", count)
	}
	for range count {
		if err := h.add(c.uint16(), c.uint16()); err != nil {
			return h, err
		}
	}
	vendorInfoSize := c.take(1)
	if len(vendorInfoSize) == 1 {
		c.take(uint64(vendorInfoSize[0]))
	}
	if !c.done() {
		return h, logRefusal("header length does not match")
	}
	return h, nil
}

func (h *header) add(id, size uint16) error {
	wantSize, ok := digestSizes[id]
	switch {
	case ok && size != wantSize, size == 0, size > 64:
		return logRefusal("header has algorithm %#04x with %d bytes", id, size)
	case h.index(id) >= 0:
		return logRefusal("header has algorithm %#04x twice", id)
	}
	h.algorithms[h.count].id = id
	h.algorithms[h.count].size = size
	h.count++
	return nil
}
