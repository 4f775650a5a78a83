// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"
)

// scriptedHistory returns a history with one attestation for each letter of script:
//
//   - p: It passed.
//   - f: It failed with a safe clock.
//   - u: It failed with an unsafe clock.
//   - x: Its quote is not from the agent's TPM.
//
// "|" is an orderly reboot, and "!" is a power loss that sets the clock back by three attestations.
func scriptedHistory(script string) []pushAttestation {
	var all []pushAttestation
	clock := tpm2.TPMSClockInfo{Clock: 100, ResetCount: 1}
	for _, step := range script {
		switch step {
		case '!':
			clock.Clock -= 3
			fallthrough
		case '|':
			clock.ResetCount++
			continue
		}
		clock.Clock++
		clock.Safe = step != 'u'
		all = append(all, pushAttestation{authentic: step != 'x', passed: step == 'p', clock: clock})
	}
	return all
}

// scanWithInterruptions scans a history from which passed attestations were deleted, as the verifier
// does. Every third read fails, and the last attestation arrives after the scan has begun.
func scanWithInterruptions(history []pushAttestation) diagnosis {
	reads := 0
	read := func(i int) (*pushAttestation, error) {
		reads++
		if reads%3 == 0 {
			return nil, context.DeadlineExceeded
		}
		if i > 0 && i+1 < len(history) && history[i].passed && history[i+1].passed {
			return nil, nil
		}
		return &history[i], nil
	}
	passed := len(slices.DeleteFunc(slices.Clone(history), func(a pushAttestation) bool { return !a.passed }))
	begin := max(0, len(history)-1)
	scan := &historyScan{start: begin, end: begin}
	for {
		if result, err := scan.diagnose(len(history), passed, read); err == nil {
			return result
		}
	}
}

func TestPushFailureDiagnosis(t *testing.T) {
	for script, want := range map[string]diagnosis{
		"f":            violation,
		"pp|f":         violation,
		"ppf|pp":       violation,
		"ppf!uf":       violation,
		"ppf|ppp!ufpp": violation,
		"pp!uffppf":    violation,
		"pxf":          violation,
		"pp!uu":        powerLossUnsafeClock,
		"u":            powerLossUnsafeClock,
		"up":           powerLoss,
		"pp!f":         powerLoss,
		"pp!ufppp":     powerLoss,
		"pp!u!f":       powerLoss,
		strings.Repeat("p", 500) + "!uf" + strings.Repeat("p", 500): powerLoss,
		"ppf|" + strings.Repeat("p", 5000) + "!f":                   violation,
		"ppup":  unexplained,
		"ppx":   unexplained,
		"pxp!f": unexplained,
		"":      unexplained,
	} {
		if got := scanWithInterruptions(scriptedHistory(script)); got != want {
			t.Errorf("%s: got %d, want %d", script, got, want)
		}
	}
}

func TestScanStopsAfterLastFailure(t *testing.T) {
	history := scriptedHistory(strings.Repeat("p", 5000) + "!uf")
	scan := &historyScan{start: len(history), end: len(history)}
	got, err := scan.diagnose(len(history), 5000, func(i int) (*pushAttestation, error) { return &history[i], nil })
	if got != powerLoss || err != nil || scan.start != 4999 {
		t.Errorf("got %d, %v after reading back to index %d", got, err, scan.start)
	}
}

func TestLowerRestartCountIsNotAViolation(t *testing.T) {
	history := scriptedHistory("pf")
	history[0].clock.RestartCount = 1
	if got := diagnoseHistory(history); got != unexplained {
		t.Errorf("got %d", got)
	}
}

func TestScanRestartsWhenHistoryHasShrunk(t *testing.T) {
	p := newHostFixture().poll()
	first := p.scanOf("a", 5)
	if p.scanOf("a", 6) != first {
		t.Error("a new attestation has restarted the scan")
	}
	if p.scanOf("a", 2) == first {
		t.Error("an agent that was added again has kept its old failures")
	}
}

func TestHistoryOfUnknownLengthExplainsNothing(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"push pushes-fail":                     "failing violation",
		"push pushes-fail latest-has-no-index": "failing",
	})
}

func TestScanLengthIsLimited(t *testing.T) {
	for _, length := range []int{maxScanLength, maxScanLength + 1} {
		history := scriptedHistory(strings.Repeat("u", length))
		got, err := new(historyScan).diagnose(length, 0, func(i int) (*pushAttestation, error) { return &history[i], nil })
		if tooLong := length > maxScanLength; (err != nil) != tooLong || (got == unexplained) != tooLong {
			t.Errorf("%d attestations: got %d, %v", length, got, err)
		}
	}
}

// The verifier's count may include an attestation whose quote the controller cannot verify.
func TestScanCountsOnlyAuthenticFailures(t *testing.T) {
	for script, passed := range map[string]int{"pfp!f": 2, "pfpx": 3} {
		history := scriptedHistory(script)
		scan := &historyScan{start: len(history), end: len(history)}
		got, err := scan.diagnose(len(history), passed, func(i int) (*pushAttestation, error) { return &history[i], nil })
		if got != violation || err != nil {
			t.Errorf("%s: got %d, %v after reading back to index %d", script, got, err, scan.start)
		}
	}
}
