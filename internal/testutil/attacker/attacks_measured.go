// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"context"
	"encoding/binary"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

const (
	threatDigest = "values that do not hash to pcrDigest"
	threatLog    = "event log empty, truncated, stripped; PCR with a value and no events; replay that matches only SHA-1; types re-written; sizes that lie"
)

// changedBootAttack returns an attack by a host whose boot state has changed. The host sends its
// PCR values and event log with the login.
func changedBootAttack(name, threat string, rule attest.Rule, tamper func(*TPM, *Login) error) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, ReadsLog: true, Prepare: func(ctx context.Context, s *Scenario) (Attempt, error) {
		t, err := s.hostWithChangedBoot()
		if err != nil {
			return nil, err
		}
		l := s.newLogin()
		l.Measured = true
		if err := tamper(t, &l); err != nil {
			return nil, err
		}
		m, err := s.buildLoginRequest(ctx, t, l)
		return s.sendAttempt(m), err
	}}
}

func pcrDigestAttacks() []Attack {
	valuesAttack := func(name string, mutate func([][]byte) [][]byte) Attack {
		return changedBootAttack("pcr-digest/"+name, threatDigest, attest.RulePCRDigest, func(_ *TPM, l *Login) error {
			l.Message = func(m *attest.LoginRequest) { m.PCRs = mutate(m.PCRs) }
			return nil
		})
	}
	return []Attack{
		valuesAttack("value bent", func(v [][]byte) [][]byte {
			v[0] = flipBit(v[0], 0)
			return v
		}),
		valuesAttack("last value bent", func(v [][]byte) [][]byte {
			v[len(v)-1] = flipBit(v[len(v)-1], -1)
			return v
		}),
		valuesAttack("value missing", func(v [][]byte) [][]byte { return append(v[1:], []byte{0}) }),
		valuesAttack("fewer values", func(v [][]byte) [][]byte { return v[:len(v)-1] }),
		valuesAttack("more values", func(v [][]byte) [][]byte { return append(v, make([]byte, len(v[0]))) }),
		valuesAttack("cut at another place", func(v [][]byte) [][]byte {
			// Shift the boundaries between the PCR values. Their concatenation is unchanged, so it
			// still hashes to the quoted digest.
			joined := bytes.Join(v, nil)
			for i := range v {
				n := min(len(v[i])+1, len(joined))
				if i == len(v)-1 {
					n = len(joined)
				}
				v[i] = joined[:n]
				joined = joined[n:]
			}
			return v
		}),
		changedBootAttack("pcr-digest/quote over other values", threatDigest, attest.RulePCRDigest, func(_ *TPM, l *Login) error {
			l.Quote = func(a *Attestation) { a.Digest = flipBit(a.Digest, 0) }
			return nil
		}),
	}
}

func logEncodingAttacks() []Attack {
	rawLogAttack := func(name string, mutate func([]byte) []byte) Attack {
		return eventLogAttack(name, func(_ *TPM, l *Login) error {
			l.Log = mutate
			return nil
		})
	}
	le := binary.LittleEndian
	return []Attack{
		rawLogAttack("truncated", func(b []byte) []byte { return b[:len(b)-1] }),
		rawLogAttack("half", func(b []byte) []byte { return b[:len(b)/2] }),
		rawLogAttack("header only", func([]byte) []byte { return logHeader() }),
		rawLogAttack("no header", func(b []byte) []byte { return b[len(logHeader()):] }),
		rawLogAttack("trailing bytes", func(b []byte) []byte { return append(b, 1, 2, 3) }),
		rawLogAttack("zeros", func(b []byte) []byte { return make([]byte, len(b)) }),
		rawLogAttack("noise", func([]byte) []byte { return bytes.Repeat([]byte{0xa5}, 4096) }),
		rawLogAttack("size of the last event lies", func(b []byte) []byte {
			le.PutUint32(b[len(b)-32-4:], 0xffffffff)
			return b
		}),
		rawLogAttack("size of the header lies", func(b []byte) []byte {
			le.PutUint32(b[28:], 0xfffffff0)
			return b
		}),
		rawLogAttack("count of digests lies", func(b []byte) []byte {
			le.PutUint32(b[len(logHeader())+8:], 0xffffffff)
			return b
		}),
		rawLogAttack("size of a digest lies", func(b []byte) []byte {
			le.PutUint16(b[len(logHeader())-11:], 0xffff)
			return b
		}),
	}
}

func logContentAttacks() []Attack {
	eventsAttack := func(name string, mutate func([]Event) []Event) Attack {
		return eventLogAttack(name, func(t *TPM, _ *Login) error {
			t.Events = mutate(t.Events)
			return nil
		})
	}
	return []Attack{
		eventsAttack("last event left out", func(e []Event) []Event { return e[:len(e)-1] }),
		eventsAttack("first event left out", func(e []Event) []Event { return e[1:] }),
		eventsAttack("all of a PCR left out", func(e []Event) []Event { return withoutEvents(e, func(e Event) bool { return e.PCR == 4 }) }),
		eventsAttack("order changed", func(e []Event) []Event {
			last := len(e) - 1
			changed := append([]Event{e[last]}, e[:last]...)
			return changed
		}),
		eventsAttack("event twice", func(e []Event) []Event { return append(e[:len(e):len(e)], e[len(e)-1]) }),
		eventsAttack("event called not measured", func(e []Event) []Event { return retypeLastEvent(e, EventNoAction) }),
		eventsAttack("right in SHA-1 only", zeroLastEventDigests),
		eventLogAttack("value that no event explains", func(t *TPM, _ *Login) error {
			loggedEvents := t.Events
			err := t.Measure(Event{PCR: 4, Type: EventBootServices, Data: []byte("not in the log")})
			t.Events = loggedEvents
			return err
		}),
		eventLogAttack("another than was quoted", func(_ *TPM, l *Login) error {
			l.Message = func(m *attest.LoginRequest) { m.EventLog = logHeader() }
			return nil
		}),
		eventLogAttack("right, but another was quoted", func(t *TPM, l *Login) error {
			correctLog, err := t.EventLog()
			l.Log = func([]byte) []byte { return logHeader() }
			l.Message = func(m *attest.LoginRequest) { m.EventLog = correctLog }
			return err
		}),
		eventLogAttack("withheld", func(_ *TPM, l *Login) error {
			l.Message = func(m *attest.LoginRequest) { m.EventLog = nil }
			return nil
		}).withAlternativeRules(attest.RuleEventLogNeeded),
		eventLogAttack("empty", func(_ *TPM, l *Login) error {
			l.Log = func([]byte) []byte { return []byte{} }
			return nil
		}).withAlternativeRules(attest.RuleEventLogNeeded),
		{Name: "event-log/not sent", Threat: threatLog, Rule: attest.RuleEventLogNeeded, ReadsLog: true, Prepare: func(_ context.Context, s *Scenario) (Attempt, error) {
			t, err := s.hostWithChangedBoot()
			return s.loginAttempt(t, s.newLogin()), err
		}},
	}
}

func eventLogAttack(name string, tamper func(*TPM, *Login) error) Attack {
	return changedBootAttack("event-log/"+name, threatLog, attest.RuleEventLog, tamper)
}

// osSeparatorAttacks returns attacks that extend PCR 7 after the end of the firmware's log. A
// server allows only a single "os-separator" measurement there. In each attack, the host logs the
// first numLogged of its extra measurements and omits the rest.
func osSeparatorAttacks() []Attack {
	extendAttack := func(name string, numLogged int, measurements ...string) Attack {
		return eventLogAttack("os-separator "+name, func(t *TPM, _ *Login) error {
			logLength := len(t.Events) + numLogged
			for _, measurement := range measurements {
				if err := t.Measure(Event{PCR: 7, Type: EventIPL, Data: []byte(measurement)}); err != nil {
					return err
				}
			}
			t.Events = t.Events[:logLength]
			return nil
		})
	}
	const separator = "os-separator"
	return []Attack{
		extendAttack("twice", 0, separator, separator),
		extendAttack("twice, logged once", 1, separator, separator),
		extendAttack("misspelt", 0, separator+"\x00"),
		extendAttack("after an unlogged event", 0, "other", separator),
		extendAttack("before an unlogged event", 0, separator, "other"),
		extendAttack("logged before a forged event", 2, separator, "other"),
	}
}

// retypeLastEvent returns a copy of events in which the last event has the given type.
func retypeLastEvent(events []Event, eventType uint32) []Event {
	changed := append([]Event{}, events...)
	changed[len(changed)-1].Type = eventType
	return changed
}

// zeroLastEventDigests returns a copy of events in which the last event has all-zero digests in
// every bank except SHA-1.
func zeroLastEventDigests(events []Event) []Event {
	changed := append([]Event{}, events...)
	changed[len(changed)-1].Digests = map[tpm2.TPMAlgID][]byte{
		tpm2.TPMAlgSHA256: make([]byte, 32), tpm2.TPMAlgSHA384: make([]byte, 48),
	}
	return changed
}
