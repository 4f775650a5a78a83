// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"iter"

	"funlab.casa/omen/attest"
)

// evNoAction is EV_NO_ACTION, the type of events that extend no PCR. An attacker cannot use this
// type to hide a measured event, because the replay would then no longer match the quote.
const evNoAction = 3

// Log is a well-formed crypto-agile event log, parsed for one PCR bank. Its contents are untrusted
// until [Log.Verify] has succeeded.
type Log struct {
	bank     bank
	header   header
	events   []byte // raw events that follow the header
	locality byte   // TPM2_Startup locality, the initial value of PCR 0
}

// Event is one entry of a log. Digest and Data are subslices of the raw log and must not be
// modified.
type Event struct {
	Index  int    // position in the log, where the header is 0
	PCR    int    // 0 to 23, or arbitrary if the event extends no PCR
	Type   uint32 // supplied by the host and not measured
	Digest []byte // digest in the log's bank
	Data   []byte // untrusted unless it hashes to Digest
}

// Extends reports whether the event was extended into its PCR, which is true for all types except
// EV_NO_ACTION.
func (e Event) Extends() bool { return e.Type != evNoAction }

// Parse parses a complete event log for the bank "sha256" or "sha384" (TCG PC Client Platform
// Firmware Profile, "TCG_PCR_EVENT2 Structure"). It never allocates memory based on sizes in the
// log. It checks, in order, that:
//
//   - raw is at most [attest.MaxEventLog] bytes long
//   - the bank is supported
//   - the header is that of a crypto-agile log, and lists the bank
//   - every event is complete, and every event that extends a PCR has a valid PCR index and a
//     digest for the bank
//   - a StartupLocality event, if present, is valid and unique, and precedes all measurements into
//     PCR 0
//   - nothing follows the last event, not even zeros, because Linux exposes the log without the
//     firmware's padding
//   - at least one event extends a PCR
//
// All errors are a *[attest.Refusal]. The rule is pcr-selection for an unsupported bank, and
// event-log otherwise.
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

// validate parses all events once, so that later iterations need not handle errors. It also records
// the startup locality.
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

// isPadding reports whether rest consists only of 0x00 bytes or only of 0xff bytes. Firmware pads
// its log buffer in this way, but Linux does not expose the padding.
func isPadding(rest []byte) bool {
	return len(bytes.Trim(rest, "\x00")) == 0 || len(bytes.Trim(rest, "\xff")) == 0
}

// Events returns an iterator over the events that follow the header.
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

// readEvent parses one TCG_PCR_EVENT2.
func (l *Log) readEvent(c *cursor, index int) (Event, error) {
	pcr := c.uint32()
	eventType := c.uint32()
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

// readDigest parses a TPML_DIGEST_VALUES and returns the digest for the log's bank, or nil if there
// is none. Each algorithm must be listed in the header and may appear only once.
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
