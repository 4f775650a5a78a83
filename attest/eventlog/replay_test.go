// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"crypto"
	"encoding/hex"
	"testing"

	goattest "github.com/google/go-attestation/attest"

	"funlab.casa/omen/attest"
)

// compareWithGoAttestation checks that go-attestation replays raw to the same values and event
// counts for PCRs 0 to 16.
func compareWithGoAttestation(t *testing.T, raw []byte, bank string) {
	t.Helper()
	l := mustParse(t, raw, bank)
	reference, err := goattest.ParseEventLog(raw)
	if err != nil {
		t.Fatalf("go-attestation: %v", err)
	}
	algorithm, compared := crypto.SHA256, 0
	if bank == "sha384" {
		algorithm = crypto.SHA384
	}
	for pcr := range 17 {
		value, events := l.Replay(pcr)
		replayed, err := reference.Verify([]goattest.PCR{{Index: pcr, Digest: value, DigestAlg: algorithm}})
		if err != nil || len(replayed) != events {
			t.Errorf("PCR %d: %d events here, %d there, %v", pcr, events, len(replayed), err)
		}
		compared += events
	}
	if compared == 0 {
		t.Error("nothing compared")
	}
}

func TestReplayAgreesWithGoAttestation(t *testing.T) {
	compared := 0
	for _, name := range logNames(t) {
		raw := readLog(t, name)
		for _, bank := range []string{"sha256", "sha384"} {
			if _, err := Parse(raw, bank); err != nil {
				continue // parse failures are covered by TestRealLogsParse
			}
			compared++
			t.Run(name+"/"+bank, func(t *testing.T) { compareWithGoAttestation(t, raw, bank) })
		}
	}
	if compared != 27 {
		t.Errorf("%d replays compared", compared)
	}
}

// The recorded log "glinux-alex" comes from a machine that issued TPM2_Startup from locality 3.
func TestStartupLocalityChangesPCR0(t *testing.T) {
	l := mustParse(t, readLog(t, "glinux-alex"), "sha256")
	if l.locality != 3 {
		t.Fatalf("locality %d", l.locality)
	}
	e := decodeTestLog(t, readLog(t, "glinux-alex"))
	fromLocality3, _ := l.Replay(0)
	e.events[0].data = []byte(startupLocalitySignature + "\x00")
	fromLocality0, _ := mustParse(t, e.bytes(), "sha256").Replay(0)
	e.events[0].data = []byte(startupLocalitySignature + "\x04")
	fromLocality4, _ := mustParse(t, e.bytes(), "sha256").Replay(0)
	if bytes.Equal(fromLocality3, fromLocality0) || bytes.Equal(fromLocality3, fromLocality4) || bytes.Equal(fromLocality0, fromLocality4) {
		t.Fatal("locality does not change PCR 0")
	}
}

// An H-CRTM measures from locality 4 before TPM2_Startup, whether or not the firmware logs a
// StartupLocality event.
func TestHCRTMEventImpliesLocality4(t *testing.T) {
	locality4 := testEvent{eventType: evNoAction, data: []byte(startupLocalitySignature + "\x04")}
	crtm := measuredEvent(0, evHCRTM, "HCRTM")
	replayPCR0 := func(events ...testEvent) string {
		l := decodeTestLog(t, readLog(t, rhel8))
		l.events = append(events, l.events...)
		v, _ := mustParse(t, l.bytes(), "sha256").Replay(0)
		return hex.EncodeToString(v)
	}
	if got, want := replayPCR0(crtm), replayPCR0(locality4, crtm); got != want {
		t.Errorf("PCR 0 is %s, want %s", got, want)
	}
	locality0 := testEvent{eventType: evNoAction, data: []byte(startupLocalitySignature + "\x00")}
	if replayPCR0(crtm) == replayPCR0(locality0, crtm) {
		t.Error("an explicit StartupLocality event was ignored")
	}
	versionEvent := measuredEvent(0, 8, "version")
	if got, want := replayPCR0(versionEvent, crtm), replayPCR0(locality0, versionEvent, crtm); got != want {
		t.Errorf("an event that is not the first: PCR 0 is %s, want %s", got, want)
	}
}

func TestReplayWithoutEventsReturnsResetValue(t *testing.T) {
	l := mustParse(t, readLog(t, rhel8), "sha384")
	for pcr, want := range map[int]byte{10: 0, 16: 0, 17: 0xff, 22: 0xff, 23: 0} {
		value, events := l.Replay(pcr)
		if events != 0 || !bytes.Equal(value, bytes.Repeat([]byte{want}, 48)) {
			t.Errorf("PCR %d: %x after %d events", pcr, value, events)
		}
	}
	for _, pcr := range []int{-1, 24, 1 << 20} {
		if value, events := l.Replay(pcr); value != nil || events != 0 {
			t.Errorf("PCR %d: %x", pcr, value)
		}
	}
}

// The expected value was read from a TPM that had been extended with the events of this log.
func TestReplayMatchesValueFromTPM(t *testing.T) {
	value, events := mustParse(t, readLog(t, ubuntu2404), "sha256").Replay(0)
	if got := hex.EncodeToString(value); got[:8] != "50597a27" || events != 3 {
		t.Fatalf("PCR 0 is %s after %d events", got, events)
	}
}

func TestVerifyComparesReplayWithQuotedValues(t *testing.T) {
	pcrs := []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 14}
	for _, tt := range []struct {
		name       string
		mutate     func(l *testLog, values [][]byte)
		wantDetail string // empty if verification must succeed
	}{
		{"unmodified", func(*testLog, [][]byte) {}, ""},
		{"another value in PCR 5", func(_ *testLog, v [][]byte) { v[5][0]++ }, ""},
		{"another value in PCR 8", func(_ *testLog, v [][]byte) { v[8][0]++ }, ""},
		{"another value in PCR 0", func(_ *testLog, v [][]byte) { v[0][0]++ }, "PCR 0"},
		{"another value in PCR 6", func(_ *testLog, v [][]byte) { v[6][31]++ }, "PCR 6"},
		{"value without events", func(l *testLog, _ [][]byte) { l.removePCR(4) }, "PCR 4: 0 events"},
		{"PCR 7 stripped", func(l *testLog, _ [][]byte) { l.removePCR(7) }, "PCR 7: 0 events"},
		{"first event gone", func(l *testLog, _ [][]byte) { l.events = l.events[1:] }, "PCR 0"},
		{"event said to be no action", func(l *testLog, _ [][]byte) { l.events[3].eventType = evNoAction }, "PCR 7"},
		{"two events swapped", func(l *testLog, _ [][]byte) {
			l.events[2], l.events[3] = l.events[3], l.events[2]
		}, "PCR 7"},
		{"moved to another PCR", func(l *testLog, _ [][]byte) { l.events[2].pcr = 6 }, "PCR 6"},
		{"digest rewritten with its data", func(l *testLog, _ [][]byte) {
			l.events[2].remeasure([]byte(variableData(globalVariableGUID, "SecureBoot", "\x01") + "x"))
		}, "PCR 7"},
		{"only SHA-1 left right", func(l *testLog, _ [][]byte) {
			l.events[2].digests[1].sum = bytes.Repeat([]byte{1}, 32)
		}, "PCR 7"},
		{"forged locality", func(l *testLog, _ [][]byte) {
			l.events = append([]testEvent{{eventType: evNoAction, data: []byte(startupLocalitySignature + "\x03")}}, l.events...)
		}, "PCR 0"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			selection := attest.Selection{Bank: "sha256", PCRs: pcrs}
			l := decodeTestLog(t, readLog(t, rhel8))
			values := replayValues(mustParse(t, l.bytes(), "sha256"), pcrs)
			tt.mutate(l, values)
			verified, err := mustParse(t, l.bytes(), "sha256").Verify(selection, values)
			if tt.wantDetail != "" {
				wantLogRefusal(t, err, tt.wantDetail)
			} else if err != nil || !verified.Covers(7) || verified.Covers(5) || verified.Covers(8) || verified.Covers(-1) {
				t.Fatal(verified, err)
			}
		})
	}
}

func (l *testLog) removePCR(pcr uint32) {
	remaining := l.events[:0]
	for _, e := range l.events {
		if e.pcr != pcr {
			remaining = append(remaining, e)
		}
	}
	l.events = remaining
}

// A PCR without events must have its reset value. Any other value is rejected.
func TestVerifyPCRWithoutEvents(t *testing.T) {
	e := decodeTestLog(t, readLog(t, rhel8))
	e.removePCR(6)
	l := mustParse(t, e.bytes(), "sha256")
	selection := attest.Selection{Bank: "sha256", PCRs: []int{6}}
	if _, err := l.Verify(selection, [][]byte{make([]byte, 32)}); err != nil {
		t.Error(err)
	}
	_, err := l.Verify(selection, [][]byte{bytes.Repeat([]byte{0xff}, 32)})
	wantLogRefusal(t, err, "PCR 6: 0 events")
}

func TestVerifyRejectsMismatchedSelection(t *testing.T) {
	l := mustParse(t, readLog(t, rhel8), "sha256")
	values := replayValues(l, firmwarePCRs)
	_, err := l.Verify(attest.Selection{Bank: "sha384", PCRs: firmwarePCRs}, values)
	wantLogRefusal(t, err, "PCR values")
	_, err = l.Verify(attest.Selection{Bank: "sha256", PCRs: firmwarePCRs}, values[:7])
	wantLogRefusal(t, err, "PCR values")
}
