// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"crypto/sha256"
	"runtime"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// BenchmarkVerifyLog measures all the event log processing of one login, for a log of 45 kB with
// 116 events.
func BenchmarkVerifyLog(b *testing.B) {
	raw := readLog(b, ubuntu2404)
	selection := attest.Selection{Bank: "sha256", PCRs: firmwarePCRs}
	values := replayValues(mustParse(b, raw, "sha256"), firmwarePCRs)
	b.SetBytes(int64(len(raw)))
	b.ReportAllocs()
	for b.Loop() {
		l, err := Parse(raw, "sha256")
		if err != nil {
			b.Fatal(err)
		}
		verified, err := l.Verify(selection, values)
		if err != nil {
			b.Fatal(err)
		}
		if verified.SecureBoot().State != SecureBootOff {
			b.Fatal("Secure Boot is not off")
		}
		if c, _ := verified.Components(64); len(c) != 2 {
			b.Fatal(len(c))
		}
	}
}

// BenchmarkHashing computes only the hashes that BenchmarkVerifyLog needs, which gives a lower
// bound for that benchmark.
func BenchmarkHashing(b *testing.B) {
	raw := readLog(b, ubuntu2404)
	var contents [][]byte
	numExtends := 0
	for e := range mustParse(b, raw, "sha256").Events() {
		if e.Extends() && Explained(e.PCR) {
			numExtends++
		}
		if e.PCR == 7 && e.Index < 8 {
			contents = append(contents, e.Data)
		}
	}
	b.SetBytes(int64(len(raw)))
	b.ReportAllocs()
	var buf [64]byte
	for b.Loop() {
		for range numExtends {
			sum := sha256.Sum256(buf[:])
			copy(buf[:], sum[:])
		}
		for _, data := range contents {
			sha256.Sum256(data)     // cost of checking the event's digest
			sha256.Sum256(data[4:]) // cost of hashing the variable's contents
		}
	}
}

// TestVerifyLimitsAllocations checks that processing a log allocates at most a quarter
// of the log's size.
func TestVerifyLimitsAllocations(t *testing.T) {
	raw := readLog(t, ubuntu2404)
	selection := attest.Selection{Bank: "sha256", PCRs: firmwarePCRs}
	values := replayValues(mustParse(t, raw, "sha256"), firmwarePCRs)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range 20 {
		l, err := Parse(raw, "sha256")
		must.OK(t, err)
		verified, err := l.Verify(selection, values)
		must.OK(t, err)
		verified.SecureBoot()
		verified.Components(64)
	}
	runtime.ReadMemStats(&after)
	if bytesPerRun := (after.TotalAlloc - before.TotalAlloc) / 20; bytesPerRun > uint64(len(raw))/4 {
		t.Errorf("%d bytes for a log of %d", bytesPerRun, len(raw))
	}
}
