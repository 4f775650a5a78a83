// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"runtime"
	"testing"

	"funlab.casa/omen/attest"
)

func TestRealLogsParse(t *testing.T) {
	sha1Only := map[string]bool{"debian-10": true, "ebs_event_missing": true, "option_rom": true, "short_no_action": true}
	noSHA384 := map[string]bool{"arch-linux-workstation": true, "crypto_agile": true, "glinux-alex": true}
	for _, name := range logNames(t) {
		t.Run(name, func(t *testing.T) {
			raw := readLog(t, name)
			for _, bank := range []string{"sha256", "sha384"} {
				l, err := Parse(raw, bank)
				switch {
				case sha1Only[name]:
					wantLogRefusal(t, err, "only has SHA-1 digests")
				case bank == "sha384" && noSHA384[name]:
					wantLogRefusal(t, err, "no sha384 digests")
				case err != nil:
					t.Fatal(err)
				default:
					wantEvents(t, l, decodeTestLog(t, raw))
				}
			}
		})
	}
}

// wantEvents checks that Parse found the same events in l as the test's own decoder found in want.
func wantEvents(t *testing.T, l *Log, want *testLog) {
	t.Helper()
	i := 0
	for e := range l.Events() {
		w := want.events[i]
		i++
		if e.Index != i || e.PCR != int(w.pcr) || e.Type != w.eventType || !bytes.Equal(e.Data, w.data) {
			t.Fatalf("event %d is %+v", i, e)
		}
		for _, d := range w.digests {
			if d.id == l.bank.algorithm && !bytes.Equal(d.sum, e.Digest) {
				t.Fatalf("event %d has digest %x", i, e.Digest)
			}
		}
	}
	if i != len(want.events) {
		t.Fatalf("%d of %d events", i, len(want.events))
	}
}

func TestParseRejectsUnsupportedBank(t *testing.T) {
	for _, bank := range []string{"", "sha1", "SHA256", "sha512"} {
		_, err := Parse(readLog(t, rhel8), bank)
		var r *attest.Refusal
		if !errors.As(err, &r) || r.Rule != attest.RulePCRSelection {
			t.Errorf("%q: %v", bank, err)
		}
	}
}

func TestParseRejectsMalformedEncoding(t *testing.T) {
	valid := readLog(t, rhel8)
	headerSize := len(decodeTestLog(t, valid).header)
	putUint32 := func(offset int, v uint32) func([]byte) []byte {
		return func(b []byte) []byte { binary.LittleEndian.PutUint32(b[offset:], v); return b }
	}
	putUint16 := func(offset int, v uint16) func([]byte) []byte {
		return func(b []byte) []byte { binary.LittleEndian.PutUint16(b[offset:], v); return b }
	}
	for _, tt := range []struct {
		name       string
		mutate     func([]byte) []byte
		wantDetail string
	}{
		{"empty", func([]byte) []byte { return nil }, "truncated in the first event"},
		{"header cut", func(b []byte) []byte { return b[:40] }, "truncated in the first event"},
		{"header only", func(b []byte) []byte { return b[:headerSize] }, "no event extends"},
		{"one byte short", func(b []byte) []byte { return b[:len(b)-1] }, "truncated in event 82"},
		{"cut within a count", func(b []byte) []byte { return b[:headerSize+10] }, "truncated in event 1"},
		{"cut within a digest", func(b []byte) []byte { return b[:headerSize+20] }, "truncated in event 1"},
		{"one byte more", func(b []byte) []byte { return append(b, 7) }, "truncated in event 83"},
		{"zeros after the end", func(b []byte) []byte { return append(b, make([]byte, 4096)...) }, "4096 bytes of filling (0x00) follow the end"},
		{"ones after the end", func(b []byte) []byte { return append(b, bytes.Repeat([]byte{0xff}, 4096)...) }, "4096 bytes of filling (0xff) follow the end"},
		{"longer than 1 MiB", func(b []byte) []byte { return append(b, make([]byte, 1<<20)...) }, "bytes"},
		{"header size lies, more", putUint32(28, 0xffffffff), "truncated in the first event"},
		{"header size lies, less", putUint32(28, 20), "algorithms"},
		{"header extends", putUint32(4, 8), "only has SHA-1 digests"},
		{"header of a confidential VM's log", putUint32(0, 1), "this is a confidential VM's log (CCEL), not a TPM's"},
		{"header of PCR 2", putUint32(0, 2), "header has PCR 2"},
		{"header with digest", putUint32(8, 1), "or a digest"},
		{"header of an older form", func(b []byte) []byte { b[32+14] = '2'; return b }, "only has SHA-1 digests"},
		{"no algorithms", putUint32(56, 0), "0 algorithms"},
		{"4 Gi algorithms", putUint32(56, 0xffffffff), "4294967295 algorithms"},
		{"an algorithm fewer", putUint32(56, 2), "header length does not match"},
		{"an algorithm more", putUint32(56, 4), "header"},
		{"digest size lies", putUint16(66, 20), "algorithm 0x000b with 20 bytes"},
		{"algorithm twice", func(b []byte) []byte { return putUint16(68, 0xb)(putUint16(70, 32)(b)) }, "twice"},
		{"unknown algorithm of no size", func(b []byte) []byte { return putUint16(60, 0x99)(putUint16(62, 0)(b)) }, "with 0 bytes"},
		{"vendor bytes that are not there", func(b []byte) []byte { b[72] = 9; return b }, "header length does not match"},
		{"digest count lies", putUint32(headerSize+8, 0xffffffff), "4294967295 digests"},
		{"event size lies", putUint32(headerSize+118, 0xffffffff), "truncated in event 1"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse(tt.mutate(bytes.Clone(valid)), "sha256")
			wantLogRefusal(t, err, tt.wantDetail)
		})
	}
}

func TestParseRejectsInvalidEvents(t *testing.T) {
	locality := func(pcr uint32, rest string) testEvent {
		return testEvent{pcr: pcr, eventType: evNoAction, data: []byte(startupLocalitySignature + rest)}
	}
	prepend := func(events ...testEvent) func(*testLog) {
		return func(l *testLog) { l.events = append(events, l.events...) }
	}
	for _, tt := range []struct {
		name       string
		mutate     func(*testLog)
		wantDetail string
	}{
		{"SHA-1 digest only", func(l *testLog) { l.events[4].digests = l.events[4].digests[:1] }, "event 5 has no sha256 digest"},
		{"no digest", func(l *testLog) { l.events[4].digests = nil }, "event 5 has no sha256 digest"},
		{"digest twice", func(l *testLog) { l.events[4].digests[2] = l.events[4].digests[1] }, "duplicate or unannounced algorithm 0x000b"},
		{"unannounced algorithm", func(l *testLog) { l.events[4].digests[0].id = 0x12 }, "algorithm 0x0012"},
		{"PCR out of range", func(l *testLog) { l.events[4].pcr = 24 }, "event 5 extends PCR 24"},
		{"PCR 0xffffffff", func(l *testLog) { l.events[4].pcr = 0xffffffff }, "extends PCR 4294967295"},
		{"nothing measured", func(l *testLog) {
			for i := range l.events {
				l.events[i].eventType = evNoAction
			}
		}, "no event extends"},
		{"stripped of all events", func(l *testLog) { l.events = nil }, "no event extends"},
		{"locality 1", prepend(locality(0, "\x01")), "not 0, 3 or 4"},
		{"locality of two bytes", prepend(locality(0, "\x03\x00")), "not 0, 3 or 4"},
		{"locality of no bytes", prepend(locality(0, "")), "not 0, 3 or 4"},
		{"locality twice", prepend(locality(0, "\x03"), locality(0, "\x03")), "StartupLocality is a duplicate"},
		{"locality late", func(l *testLog) { l.events = append(l.events, locality(0, "\x03")) }, "follows an event of PCR 0"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := decodeTestLog(t, readLog(t, rhel8))
			tt.mutate(l)
			_, err := Parse(l.bytes(), "sha256")
			wantLogRefusal(t, err, tt.wantDetail)
		})
	}
}

// TestParseAcceptsUnusualValidEvents checks that Parse accepts:
//
//   - digests in a different order than the header lists
//   - events with fewer banks than the header lists
//   - EV_NO_ACTION events that must be ignored, even if their PCR index is invalid
func TestParseAcceptsUnusualValidEvents(t *testing.T) {
	l := decodeTestLog(t, readLog(t, rhel8))
	d := l.events[4].digests
	l.events[4].digests = []algDigest{d[2], d[1]}
	l.events = append(l.events, testEvent{pcr: 0xffffffff, eventType: evNoAction, digests: l.events[5].digests, data: []byte("note")})
	l.events = append(l.events, testEvent{pcr: 3, eventType: evNoAction, data: []byte(startupLocalitySignature + "\x09")})
	got := mustParse(t, l.bytes(), "sha256")
	want := mustParse(t, readLog(t, rhel8), "sha256")
	for pcr := range 24 {
		gotValue, gotCount := got.Replay(pcr)
		wantValue, wantCount := want.Replay(pcr)
		if !bytes.Equal(gotValue, wantValue) || gotCount != wantCount {
			t.Errorf("PCR %d: %x after %d events, want %x after %d", pcr, gotValue, gotCount, wantValue, wantCount)
		}
	}
}

// TestParseDoesNotAllocateClaimedSizes checks that a huge size field in a log does not cause a
// large allocation.
func TestParseDoesNotAllocateClaimedSizes(t *testing.T) {
	raw := bytes.Clone(readLog(t, rhel8))
	binary.LittleEndian.PutUint32(raw[len(decodeTestLog(t, raw).header)+118:], 0xfffffff0)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range 100 {
		if _, err := Parse(raw, "sha256"); err == nil {
			t.Fatal("accepted")
		}
	}
	runtime.ReadMemStats(&after)
	if bytesPerRun := (after.TotalAlloc - before.TotalAlloc) / 100; bytesPerRun > 4096 {
		t.Fatalf("%d bytes a parse", bytesPerRun)
	}
}
