// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"iter"

	"funlab.casa/omen/attest"
)

// evNoAction is EV_NO_ACTION, the type of events that extend no PCR. It is the one
// type that is believed: calling an extend so changes the replay.
const evNoAction = 3

// Log is a well-formed crypto-agile event log, read for one bank. It proves
// nothing yet: see [Log.Against].
type Log struct {
	bank     bank
	header   header
	events   []byte // after the header
	locality byte   // of TPM2_Startup: what PCR 0 begins with
}

// Event is one entry of a log. Digest and Data are parts of the raw log and not
// to be written to.
type Event struct {
	Index  int    // place in the log, the header being 0
	PCR    int    // 0–23, or anything where nothing is extended
	Type   uint32 // a claim of the host
	Digest []byte // of the log's bank
	Data   []byte // a claim of the host, unless it hashes to Digest
}

// Extends reports whether the event extended its PCR: all but EV_NO_ACTION do.
func (e Event) Extends() bool { return e.Type != evNoAction }

// Parse reads a whole log for a bank, "sha256" or "sha384". It takes at most
// [attest.MaxEventLog] bytes, allocates nothing for what the log claims, and
// refuses a log that is not complete to the last byte, that extends nothing, or
// in which an extend has no digest of the bank. Bytes after the last event are
// refused too, zeros included: Linux ends the log where the firmware's ends.
//
// The errors are *[attest.Refusal] with rule event-log, or pcr-selection for
// another bank.
//
// Source: TCG PC Client Platform Firmware Profile, "TCG_PCR_EVENT2 Structure".
func Parse(raw []byte, bank string) (*Log, error) {
	if len(raw) > attest.MaxEventLog {
		return nil, logRefusal("has %d bytes", len(raw))
	}
	b, err := newBank(bank)
	if err != nil {
		return nil, err
	}
	c := &cursor{rest: raw}
	h, err := readHeader(c)
	if err != nil {
		return nil, err
	}
	if h.index(b.algorithm) < 0 {
		return nil, logRefusal("has no %s digests", b.name)
	}
	l := &Log{bank: b, header: h, events: c.rest}
	return l, l.validate()
}

// validate walks the log once, so that later walks need not look for errors.
func (l *Log) validate() error {
	c := &cursor{rest: l.events}
	numExtends, tracker := 0, localityTracker{}
	for index := 1; !c.done(); index++ {
		rest := c.rest
		e, err := l.readEvent(c, index)
		if err != nil && isPadding(rest) {
			return logRefusal("%d bytes of filling (0x%02x) follow the end of the log", len(rest), rest[0])
		}
		if err != nil {
			return err
		}
		if e.Extends() {
			numExtends++
		}
		if err := tracker.observe(e); err != nil {
			return err
		}
	}
	if numExtends == 0 {
		return logRefusal("no event extends a PCR")
	}
	l.locality = tracker.locality
	return nil
}

// isPadding reports that nothing but zeros or ones is left: firmware fills its memory for the
// log so, and Linux leaves that out.
func isPadding(rest []byte) bool {
	return len(bytes.Trim(rest, "\x00")) == 0 || len(bytes.Trim(rest, "\xff")) == 0
}

// Events walks the log after its header.
func (l *Log) Events() iter.Seq[Event] {
	return func(yield func(Event) bool) {
		c := &cursor{rest: l.events}
		for index := 1; !c.done(); index++ {
			e, err := l.readEvent(c, index)
			if err != nil || !yield(e) {
				return
			}
		}
	}
}

// readEvent reads one TCG_PCR_EVENT2.
func (l *Log) readEvent(c *cursor, index int) (Event, error) {
	pcr, eventType := c.uint32(), c.uint32()
	digest, err := l.readDigest(c, index)
	if err != nil {
		return Event{}, err
	}
	data := c.take(uint64(c.uint32()))
	e := Event{Index: index, PCR: int(pcr), Type: eventType, Digest: digest, Data: data}
	switch {
	case c.truncated:
		return Event{}, logRefusal("truncated in event %d", index)
	case e.Extends() && pcr > attest.MaxPCR:
		return Event{}, logRefusal("event %d extends PCR %d", index, pcr)
	case e.Extends() && digest == nil:
		return Event{}, logRefusal("event %d has no %s digest", index, l.bank.name)
	}
	return e, nil
}

// readDigest reads a TPML_DIGEST_VALUES and returns the bank's digest, or nil when
// there is none. Each algorithm stands once and in the header.
func (l *Log) readDigest(c *cursor, index int) (digest []byte, err error) {
	count := c.uint32()
	if count > uint32(l.header.count) {
		return nil, logRefusal("event %d has %d digests", index, count)
	}
	var seen [maxAlgorithms]bool
	for range count {
		id := c.uint16()
		if c.truncated {
			return nil, logRefusal("truncated in event %d", index)
		}
		i := l.header.index(id)
		if i < 0 || seen[i] {
			return nil, logRefusal("event %d has a duplicate or unannounced algorithm %#04x", index, id)
		}
		seen[i] = true
		d := c.take(uint64(l.header.algorithms[i].size))
		if id == l.bank.algorithm {
			digest = d
		}
	}
	return digest, nil
}
