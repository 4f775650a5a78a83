// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"

	"funlab.casa/omen/attest"
)

// Explained reports whether the event log must account for the quoted value of pcr. That is true
// for PCRs 0–4, 6 and 7, where firmware logs everything that it measures. Firmware may still extend
// PCR 5 after it has handed the log to the operating system, and PCRs 8 and above belong to other
// software. Those PCRs can only be compared by value.
func Explained(pcr int) bool { return pcr >= 0 && pcr <= 7 && pcr != 5 }

// register is the state of one PCR during a replay.
type register struct {
	value     digestBuffer
	numEvents int
}

// Replay computes the value of pcr by applying the log's events to its reset value. It also returns
// the number of events applied. If pcr is not in the range 0 to 23, it returns nil and 0.
func (l *Log) Replay(pcr int) (value []byte, events int) {
	if pcr < 0 || pcr > attest.MaxPCR {
		return nil, 0
	}
	r := l.replay(1 << pcr)[pcr]
	return r.value[:l.bank.size], r.numEvents
}

// replay computes, in a single pass over the log, the PCRs whose bits are set in pcrs.
func (l *Log) replay(pcrs uint32) (registers [attest.MaxPCR + 1]register) {
	for pcr := range registers {
		registers[pcr].value = l.resetValue(pcr)
	}
	for e := range l.Events() {
		if e.Extends() && pcrs>>e.PCR&1 == 1 {
			l.extend(&registers[e.PCR], e.Digest)
		}
	}
	return registers
}

// resetValue returns the value of pcr after TPM2_Startup(CLEAR): the startup locality for PCR 0,
// all ones for PCRs 17 to 22, and zero for the others.
func (l *Log) resetValue(pcr int) (d digestBuffer) {
	switch {
	case pcr == 0:
		d[l.bank.size-1] = l.locality
	case pcr >= 17 && pcr <= 22:
		copy(d[:l.bank.size], bytes.Repeat([]byte{0xff}, l.bank.size))
	}
	return d
}

// extend updates r as TPM2_PCR_Extend would (TPM 2.0 Part 1, "Extend of a PCR").
func (l *Log) extend(r *register, digest []byte) {
	var buf [2 * maxDigestSize]byte
	n := copy(buf[:], r.value[:l.bank.size])
	n += copy(buf[n:], digest)
	r.value = l.bank.sum(buf[:n])
	r.numEvents++
}

// VerifiedLog is a log that replays to quoted PCR values. The facts that it reports apply only to
// the PCRs of that quote.
type VerifiedLog struct {
	log     *Log
	covered uint32 // bitmask of the quoted PCRs that were verified by replay
}

// Verify checks the log against quoted PCR values, which must be in the order of the selection. The
// caller must already have verified that the TPM signed these values. Only the selected PCRs for
// which [Explained] is true are compared. Verify checks, in order, that:
//
//   - the selection is for the log's bank, and there is one value per selected PCR
//   - no logged event extends a compared PCR with the digest of [attest.OSSeparator]
//   - the value of each compared PCR equals the result of the replay, optionally extended once with
//     [attest.OSSeparator]; a PCR without events replays to its reset value
//
// Allowing the separator is safe, because its digest is a constant that comes after all logged
// events and cannot hide or change any of them. A logged separator is rejected, because a host
// could use it to pass off later measurements as the firmware's.
//
// All errors are a *[attest.Refusal] with rule event-log.
func (l *Log) Verify(selection attest.Selection, values [][]byte) (*VerifiedLog, error) {
	if selection.Bank != l.bank.name || len(values) != len(selection.PCRs) {
		return nil, logRefusal("bank %s does not match the %d PCR values", l.bank.name, len(values))
	}
	verified := &VerifiedLog{log: l}
	for _, pcr := range selection.PCRs {
		if Explained(pcr) {
			verified.covered |= 1 << pcr
		}
	}
	if err := l.checkNoOSSeparator(verified.covered); err != nil {
		return nil, err
	}
	registers := l.replay(verified.covered)
	for i, pcr := range selection.PCRs {
		if !Explained(pcr) {
			continue
		}
		replayed := registers[pcr].value[:l.bank.size]
		value := values[i] //nolint:gosec // len(values) was checked above
		if !bytes.Equal(value, replayed) && !bytes.Equal(value, selection.WithOSSeparator(replayed)) {
			return nil, logRefusal("PCR %d: %d events do not replay to its value", pcr, registers[pcr].numEvents)
		}
	}
	return verified, nil
}

// checkNoOSSeparator returns an error if a logged event extends one of the PCRs in the bitmask pcrs
// with [attest.OSSeparator]. It compares only digests, because the host can forge an event's type
// and data.
func (l *Log) checkNoOSSeparator(pcrs uint32) error {
	separator := l.bank.sum([]byte(attest.OSSeparator))
	for e := range l.Events() {
		if e.Extends() && pcrs>>e.PCR&1 == 1 && bytes.Equal(e.Digest, separator[:l.bank.size]) {
			return logRefusal("PCR %d: event %d is systemd's %s, which firmware does not log", e.PCR, e.Index, attest.OSSeparator)
		}
	}
	return nil
}

// Covers reports whether pcr was quoted and the log was verified against its value.
func (v *VerifiedLog) Covers(pcr int) bool { return pcr >= 0 && v.covered>>pcr&1 == 1 }
