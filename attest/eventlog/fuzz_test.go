// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"crypto"
	"strings"
	"testing"

	goattest "github.com/google/go-attestation/attest"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/pcr7"
)

// addSeedLogs adds the recorded logs to the corpus, along with shortened logs that the fuzzer can
// mutate faster.
func addSeedLogs(f *testing.F) {
	for _, name := range logNames(f) {
		raw := readLog(f, name)
		f.Add(raw)
		if _, err := Parse(raw, "sha256"); err != nil {
			continue
		}
		l := decodeTestLog(f, raw)
		for i := range l.events {
			if data := l.events[i].data; len(data) > 300 {
				l.events[i].data = data[:300]
			}
		}
		l.events = l.events[:min(len(l.events), 12)]
		f.Add(l.bytes())
	}
	tinyLog := testLog{header: decodeTestLog(f, readLog(f, rhel8)).header, events: []testEvent{
		{eventType: evNoAction, data: []byte(startupLocalitySignature + "\x03")},
		measuredEvent(0, 8, "v"),
		measuredEvent(7, 0x80000001, variableData(globalVariableGUID, "SecureBoot", "\x01")),
		measuredEvent(7, 0x80000001, variableData(imageSecurityDatabaseGUID, "dbx", "x")),
		measuredEvent(7, 4, separatorZeros),
		measuredEvent(4, 4, separatorZeros),
		measuredEvent(4, 0x80000003, string(imageLoadEvent(devicePathNode(4, 4, utf16le(`\a.efi`)), devicePathNode(0x7f, 0xff, "")))),
	}}
	f.Add(tinyLog.bytes())
}

// FuzzParse checks that Parse does not panic, and that go-attestation replays each accepted log to
// the same values.
func FuzzParse(f *testing.F) {
	addSeedLogs(f)
	f.Fuzz(func(t *testing.T, raw []byte) {
		for bank, hash := range map[string]crypto.Hash{"sha256": crypto.SHA256, "sha384": crypto.SHA384} {
			l, err := Parse(raw, bank)
			if err != nil {
				continue
			}
			reference, err := goattest.ParseEventLog(raw)
			if err != nil {
				continue
			}
			for pcr := range 17 {
				if pcr == 0 && hasUnterminatedLocality(raw) {
					continue
				}
				value, events := l.Replay(pcr)
				_, err := reference.Verify([]goattest.PCR{{Index: pcr, Digest: value, DigestAlg: hash}})
				if err != nil && events > 0 {
					t.Fatalf("%s PCR %d: %x: %v", bank, pcr, value, err)
				}
			}
		}
	})
}

// hasUnterminatedLocality reports whether raw contains "StartupLocality" without the NUL terminator
// that the specification requires. go-attestation treats that as a locality event, but this package
// does not.
func hasUnterminatedLocality(raw []byte) bool {
	return bytes.Count(raw, []byte("StartupLocality")) != bytes.Count(raw, []byte(startupLocalitySignature))
}

// FuzzFacts checks that extracting facts from a log does not panic, and that the results satisfy
// their documented invariants.
func FuzzFacts(f *testing.F) {
	addSeedLogs(f)
	f.Fuzz(func(t *testing.T, raw []byte) {
		before := bytes.Clone(raw)
		for _, bank := range []string{"sha256", "sha384"} {
			l, err := Parse(raw, bank)
			if err != nil {
				continue
			}
			verified, err := l.Verify(attest.Selection{Bank: bank, PCRs: firmwarePCRs}, replayValues(l, firmwarePCRs))
			must.OK(t, err)
			checkFacts(t, verified)
		}
		if !bytes.Equal(raw, before) {
			t.Fatal("the log was written to")
		}
	})
}

func checkFacts(t *testing.T, verified *VerifiedLog) {
	t.Helper()
	boot := verified.SecureBoot()
	if (boot.State == SecureBootUnknown) != (boot.Reason != "") {
		t.Fatalf("the state and the reason disagree: %+v", boot)
	}
	// A log that only lacks the SecureBoot variable still proves its keys.
	provesKeys := boot.Reason == "" || boot.Reason == pcr7.NotLogged
	if !provesKeys && len(boot.Keys) > 0 {
		t.Fatalf("keys from a log that proves none: %+v", boot)
	}
	if !isPrintable(boot.Reason) {
		t.Fatalf("reason %q", boot.Reason)
	}
	components, _ := verified.Components(64)
	if len(components) > 64 {
		t.Fatal(len(components))
	}
	for _, c := range components {
		if len(c.Digest) != verified.log.bank.size || len(c.Name) > MaxName || !isPrintable(c.Name) || strings.Contains(c.Name, ":") {
			t.Fatalf("%+v", c)
		}
	}
}

func isPrintable(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' })
}
