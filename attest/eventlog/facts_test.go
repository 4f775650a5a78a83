// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"crypto"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"flag"
	"os"
	"testing"

	goattest "github.com/google/go-attestation/attest"

	"funlab.casa/omen/internal/testutil/must"
)

var update = flag.Bool("update", false, "regenerate testdata/facts.json")

// facts is the golden-file representation of everything that a verified log reports.
type facts struct {
	PCRs       map[int]string  `json:"pcrs"`
	SecureBoot SecureBootState `json:"secure_boot"`
	Reason     string          `json:"reason,omitempty"`
	Keys       []string        `json:"keys"`
	Components []string        `json:"components"`
}

func factsOf(t *testing.T, raw []byte, bank string) facts {
	t.Helper()
	verified := mustVerify(t, raw, bank)
	f := facts{PCRs: map[int]string{}}
	for _, pcr := range firmwarePCRs {
		value, _ := verified.log.Replay(pcr)
		f.PCRs[pcr] = hex.EncodeToString(value)
	}
	boot := verified.SecureBoot()
	f.SecureBoot = boot.State
	f.Reason = boot.Reason
	for _, name := range []string{PK, KEK, DB, DBX} {
		if sum, ok := boot.Keys[name]; ok {
			f.Keys = append(f.Keys, name+" "+hex.EncodeToString(sum[:]))
		}
	}
	components, more := verified.Components(1000)
	if more {
		t.Error("more than 1000 components")
	}
	for _, c := range components {
		f.Components = append(f.Components, string(rune('0'+c.PCR))+" "+hex.EncodeToString(c.Digest)+" "+c.Name)
	}
	return f
}

// TestRealLogsMatchGoldenFacts compares the facts from each recorded log with testdata/facts.json.
func TestRealLogsMatchGoldenFacts(t *testing.T) {
	got := map[string]facts{}
	for _, name := range logNames(t) {
		raw := readLog(t, name)
		for _, bank := range []string{"sha256", "sha384"} {
			if _, err := Parse(raw, bank); err == nil {
				got[name+"/"+bank] = factsOf(t, raw, bank)
			}
		}
	}
	text, err := json.MarshalIndent(got, "", " ")
	must.OK(t, err)
	text = append(text, '\n')
	if *update {
		if err := os.WriteFile("testdata/facts.json", text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile("testdata/facts.json")
	if err != nil || !bytes.Equal(text, want) {
		t.Fatalf("facts differ (%v); go test -update and look at the difference\n%s", err, text)
	}
}

// TestSecureBootAgreesWithGoAttestation compares the Secure Boot state with go-attestation's
// result. It skips the logs that go-attestation rejects because of a certificate or an event type.
func TestSecureBootAgreesWithGoAttestation(t *testing.T) {
	numCompared := 0
	for _, name := range logNames(t) {
		raw := readLog(t, name)
		l, err := Parse(raw, "sha256")
		if err != nil {
			continue
		}
		reference, err := goattest.ParseEventLog(raw)
		must.OK(t, err)
		var pcrs []goattest.PCR
		for i, value := range replayValues(l, firmwarePCRs) {
			pcrs = append(pcrs, goattest.PCR{Index: i, Digest: value, DigestAlg: crypto.SHA256})
		}
		events, err := reference.Verify(pcrs)
		must.OK(t, err)
		state, err := goattest.ParseSecurebootState(events)
		if err != nil {
			t.Logf("%s: %v", name, err)
			continue
		}
		numCompared++
		if got := mustVerify(t, raw, "sha256").SecureBoot(); (got.State == SecureBootOn) != state.Enabled || got.State == SecureBootUnknown {
			t.Errorf("%s: %+v here, %v there", name, got, state.Enabled)
		}
	}
	if numCompared < 8 {
		t.Errorf("%d logs compared", numCompared)
	}
}

// TestSecureBootStateFromPCR7Events checks the Secure Boot state for different sequences of PCR 7
// events. Each case modifies a recorded log and recomputes the quoted values, as if the firmware
// had measured the modified events.
func TestSecureBootStateFromPCR7Events(t *testing.T) {
	variable := func(guid, name, content string) testEvent {
		return measuredEvent(7, 0x80000001, variableData(guid, name, content))
	}
	// In the rhel8 log, events 2 to 7 are SecureBoot, PK, KEK, db, dbx and the separator.
	insertAt := func(index int, e testEvent) func(*testLog) {
		return func(l *testLog) {
			l.events = append(l.events[:index:index], append([]testEvent{e}, l.events[index:]...)...)
		}
	}
	// insertAuthority adds the event that firmware logs after it has verified an option ROM. The
	// event measures the db entry that authorized the ROM.
	insertAuthority := func(database string, mutate func(string) string) func(*testLog) {
		return func(l *testLog) {
			db := l.events[5].data[36:] // skip the GUID, the two lengths and the name
			size := binary.LittleEndian.Uint32(db[24:])
			insertAt(7, variable(imageSecurityDatabaseGUID, database, mutate(string(db[28:28+size]))))(l)
		}
	}
	for _, tt := range []struct {
		name     string
		mutate   func(*testLog)
		state    SecureBootState
		reason   string
		wantKeys int
	}{
		{"unmodified", func(*testLog) {}, SecureBootOn, "", 4},
		{"off", func(l *testLog) { l.events[2] = variable(globalVariableGUID, "SecureBoot", "\x00") }, SecureBootOff, "", 4},
		{"empty", func(l *testLog) { l.events[2] = variable(globalVariableGUID, "SecureBoot", "") }, SecureBootOff, "", 4},
		{"absent", func(l *testLog) { l.events = append(l.events[:2:2], l.events[3:]...) }, SecureBootUnknown, "not logged", 4},
		{"2", func(l *testLog) { l.events[2] = variable(globalVariableGUID, "SecureBoot", "\x02") }, SecureBootUnknown, "neither 0 nor 1", 0},
		{"two bytes", func(l *testLog) { l.events[2] = variable(globalVariableGUID, "SecureBoot", "\x01\x00") }, SecureBootUnknown, "neither 0 nor 1", 0},
		{"of another GUID", func(l *testLog) { l.events[2] = variable(imageSecurityDatabaseGUID, "SecureBoot", "\x01") }, SecureBootUnknown, "not logged", 4},
		{"name with its zero", func(l *testLog) { l.events[2] = variable(globalVariableGUID, "SecureBoot\x00", "\x01") }, SecureBootUnknown, "not logged", 4},
		{"key absent", func(l *testLog) { l.events = append(l.events[:6:6], l.events[7:]...) }, SecureBootOn, "", 3},
		{"twice, the same", insertAt(5, variable(globalVariableGUID, "SecureBoot", "\x01")), SecureBootOn, "", 4},
		{"twice, not the same", insertAt(5, variable(globalVariableGUID, "SecureBoot", "\x00")), SecureBootUnknown, "event 6: SecureBoot was already measured", 0},
		{"db twice", insertAt(3, variable(imageSecurityDatabaseGUID, "db", "")), SecureBootUnknown, "db was already measured", 0},
		{"an authority of db before the separator", insertAuthority("db", func(s string) string { return s }), SecureBootOn, "", 4},
		{"authority not in db", insertAuthority("db", func(s string) string { return s[:len(s)-1] + "?" }), SecureBootUnknown, "db was already measured", 0},
		{"truncated authority", insertAuthority("db", func(s string) string { return s[:len(s)-1] }), SecureBootUnknown, "db was already measured", 0},
		{"nothing", insertAuthority("db", func(string) string { return "" }), SecureBootUnknown, "db was already measured", 0},
		{"an authority for another database", insertAuthority("dbx", func(s string) string { return s }), SecureBootUnknown, "dbx was already measured", 0},
		{"config of another time after the separator", insertAt(8, variable(globalVariableGUID, "SecureBoot", "\x00")), SecureBootOn, "", 4},
		{"another variable", insertAt(3, variable(globalVariableGUID, "SetupMode", "\x00")), SecureBootOn, "", 4},
		{"DMA protection disabled", insertAt(3, measuredEvent(7, 0x80000007, "DMA Protection Disabled")), SecureBootOn, "", 4},
		{"debugger", insertAt(3, measuredEvent(7, 0x80000007, "UEFI Debug Mode")), SecureBootUnknown, "event 4: a firmware debugger", 0},
		{"debugger with a NUL", insertAt(3, measuredEvent(7, 0x80000007, "UEFI Debug Mode\x00")), SecureBootUnknown, "a firmware debugger", 0},
		{"text with a NUL", insertAt(3, measuredEvent(7, 0x80000007, "DMA Protection Disabled\x00")), SecureBootOn, "", 4},
		{"other text", insertAt(3, measuredEvent(7, 0x80000007, "\"DMA protection\":\"Enable\";\r\n")), SecureBootOn, "", 4},
		{"only a NUL", insertAt(3, measuredEvent(7, 0x80000007, "\x00")), SecureBootUnknown, "not a UEFI variable", 0},
		{"binary data", insertAt(3, measuredEvent(7, 0x80000007, "hello\xff")), SecureBootUnknown, "event 4: its data is not a UEFI variable", 0},
		{"truncated variable", insertAt(3, measuredEvent(7, 0x80000001, variableData(globalVariableGUID, "PK", "x")[:36])), SecureBootUnknown, "not a UEFI variable", 0},
		{"variable with trailing data", insertAt(3, measuredEvent(7, 0x80000001, variableData(globalVariableGUID, "PK", "x")+"y")), SecureBootUnknown, "not a UEFI variable", 0},
		{"name length lies", insertAt(3, measuredEvent(7, 0x80000001, globalVariableGUID+"\x01\x00\x00\x00\x00\x00\x00\x80\x00\x00\x00\x00\x00\x00\x00\x00aa")), SecureBootUnknown, "not a UEFI variable", 0},
		{"no separator", func(l *testLog) { l.events = append(l.events[:7:7], withoutPCR7Events(l.events[8:])...) }, SecureBootUnknown, "no separator", 0},
		{"separator that says error", func(l *testLog) { l.events[7].remeasure([]byte{1, 0, 0, 0}) }, SecureBootUnknown, "event 8: its data is not a UEFI variable", 0},
		{"separator of ones", func(l *testLog) { l.events[7].remeasure([]byte(separatorOnes)) }, SecureBootOn, "", 4},
		{"separator first", insertAt(2, measuredEvent(7, 4, separatorZeros)), SecureBootUnknown, "not logged", 0},
		{"PCR 7 without events", func(l *testLog) { l.removePCR(7) }, SecureBootUnknown, "no separator", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := decodeTestLog(t, readLog(t, rhel8))
			tt.mutate(l)
			for _, bank := range []string{"sha256", "sha384"} {
				wantSecureBoot(t, mustVerify(t, l.bytes(), bank).SecureBoot(), tt.state, tt.reason, tt.wantKeys)
			}
		})
	}
}

func withoutPCR7Events(events []testEvent) []testEvent {
	l := testLog{events: events}
	l.removePCR(7)
	return l.events
}

func wantSecureBoot(t *testing.T, got SecureBoot, state SecureBootState, reason string, keys int) {
	t.Helper()
	if got.State != state || len(got.Keys) != keys || !bytes.Contains([]byte(got.Reason), []byte(reason)) {
		t.Errorf("%s (%s) with %d keys; want %s (%s) with %d", got.State, got.Reason, len(got.Keys), state, reason, keys)
	}
}

// TestForgedEventsAreNotTrusted rewrites the types and data of events, as an attacker
// with root access can do without changing any PCR. No such change may benefit the attacker.
func TestForgedEventsAreNotTrusted(t *testing.T) {
	original := mustVerify(t, readLog(t, ubuntu2404), "sha256")
	if boot := original.SecureBoot(); boot.State != SecureBootOff {
		t.Fatal(boot)
	}
	rewrite := func(mutate func(*testLog)) *VerifiedLog {
		l := decodeTestLog(t, readLog(t, ubuntu2404))
		mutate(l)
		verified := mustVerify(t, l.bytes(), "sha256")
		for i, v := range replayValues(verified.log, firmwarePCRs) {
			if !bytes.Equal(v, replayValues(original.log, firmwarePCRs)[i]) {
				t.Fatalf("PCR %d differs", i)
			}
		}
		return verified
	}
	secureBootOn := []byte(variableData(globalVariableGUID, "SecureBoot", "\x01"))
	for name, mutate := range map[string]func(*testLog){
		"claim on": func(l *testLog) { l.events[2].data = secureBootOn },
		"claim a separator": func(l *testLog) {
			l.events[2].eventType = 4
			l.events[2].data = []byte(separatorZeros)
		},
		"claim nothing":        func(l *testLog) { l.events[2].data = nil },
		"other dbx":            func(l *testLog) { l.events[6].data = []byte(variableData(imageSecurityDatabaseGUID, "dbx", "")) },
		"separator relabelled": func(l *testLog) { l.events[7].data = []byte("late") },
		"action for variable": func(l *testLog) {
			l.events[2].eventType = 0x80000007
			l.events[2].data = []byte("DMA Protection Disabled")
		},
	} {
		boot := rewrite(mutate).SecureBoot()
		if name == "separator relabelled" {
			wantSecureBoot(t, boot, SecureBootOff, "", 4) // a separator is recognized by its digest
		} else {
			wantSecureBoot(t, boot, SecureBootUnknown, "digest does not match its data", 0)
		}
	}
	retypedLog := rewrite(func(l *testLog) {
		for i := range l.events {
			l.events[i].eventType = 0xdeadbeef
		}
	})
	wantSecureBoot(t, retypedLog.SecureBoot(), SecureBootOff, "", 4)
	hiddenEventLog := rewrite(func(l *testLog) {
		for i := range l.events {
			if l.events[i].eventType == 0x80000003 {
				l.events[i].eventType = 4
				l.events[i].data = []byte(separatorZeros)
			}
		}
	})
	want, _ := original.Components(64)
	got, _ := hiddenEventLog.Components(64)
	if len(got) != len(want) || len(got) != 2 {
		t.Fatalf("%d components, want %d", len(got), len(want))
	}
	for i := range got {
		if !bytes.Equal(got[i].Digest, want[i].Digest) || want[i].Name == "" || got[i].Name != "" {
			t.Errorf("component %d: %+v, honest %+v", i, got[i], want[i])
		}
	}
}
