// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestUnmeasuredDetectsResetPCRs checks that a state without firmware measurements is recognized,
// whether it contains the PCR values or only their digest.
func TestUnmeasuredDetectsResetPCRs(t *testing.T) {
	zeroState := func(selection attest.Selection, mutate func(values [][]byte)) *State {
		values := make([][]byte, len(selection.PCRs))
		for i := range values {
			values[i] = make([]byte, selection.Hash().Size())
		}
		mutate(values)
		s, err := Observe(selection, values, sha256.Sum256(bytes.Join(values, nil)), nil)
		must.OK(t, err)
		return s
	}
	firmwarePCRs := attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}}
	noChange := func([][]byte) {}
	withKernelPCR := attest.Selection{Bank: "sha384", PCRs: []int{0, 7, 10}}
	extendSeparator := func(values [][]byte) {
		for i := range values {
			values[i] = firmwarePCRs.WithOSSeparator(values[i])
		}
	}
	for name, tc := range map[string]struct {
		state    *State
		wantText string
	}{
		"only systemd's separator":    {zeroState(firmwarePCRs, extendSeparator), "all zero"},
		"the separator's digest":      {FromDigest(firmwarePCRs, sha256.Sum256(bytes.Repeat(firmwarePCRs.WithOSSeparator(make([]byte, 32)), 8))), "all zero"},
		"the separator at locality 3": {zeroState(firmwarePCRs, func(v [][]byte) { v[0][31] = 3; extendSeparator(v) }), "all zero"},
		"the separator after a boot":  {zeroState(firmwarePCRs, func(v [][]byte) { v[7][0] = 1; extendSeparator(v) }), ""},
		"a boot":                      {observeWithLog(t, rhel8, defaultSelection), ""},
		"its digest":                  {FromDigest(defaultSelection, [32]byte{1}), ""},
		"no PCR":                      {NothingQuoted(withKernelPCR), "the sha384 bank must be active"},
		"zeros":                       {zeroState(defaultSelection, noChange), "all zero"},
		"their digest":                {FromDigest(defaultSelection, sha256.Sum256(make([]byte, 32*len(defaultSelection.PCRs)))), "all zero"},
		"a start at locality 3":       {zeroState(defaultSelection, func(v [][]byte) { v[0][31] = 3 }), "all zero"},
		"only the kernel's PCR":       {zeroState(withKernelPCR, func(v [][]byte) { v[2][0] = 1 }), "all zero"},
		"one of the firmware's":       {zeroState(withKernelPCR, func(v [][]byte) { v[1][0] = 1 }), ""},
		"none of the firmware's":      {zeroState(attest.Selection{Bank: "sha256", PCRs: []int{8, 14}}, noChange), ""},
	} {
		if got := tc.state.Unmeasured(); (got == "") != (tc.wantText == "") || !strings.Contains(got, tc.wantText) {
			t.Errorf("%s: %q, want %q", name, got, tc.wantText)
		}
	}
}

// TestEmptyQuoteFailsEveryCheck checks that a quote over no PCR fails every check, even if a
// baseline contains that state.
func TestEmptyQuoteFailsEveryCheck(t *testing.T) {
	emptyDigest := sha256.Sum256(nil)
	state := NothingQuoted(defaultSelection)
	baseline := Baseline{Entries: []Entry{{State: *state}}, PCRDigests: []string{"", hex.EncodeToString(emptyDigest[:])}}
	for _, check := range []Check{PCRValues, SecureBoot, SecureBootKeys, BootComponents} {
		checkEnforcedVerdict(t, singleCheckPolicy(check, Enforce, baseline), state, attest.RulePCRSelection, "the quote covers no PCR")
		checkMonitoredVerdict(t, singleCheckPolicy(check, Monitor, baseline), state, check, attest.RulePCRSelection, "the quote covers no PCR")
	}
	if moves := Moves(state, observeWithLog(t, rhel8, defaultSelection)); len(moves) != len(defaultSelection.PCRs) || moves[1].Text != "PCR 1: was not quoted" {
		t.Errorf("%+v", moves)
	}
	if len(Moves(state, nil))+len(Moves(observeWithLog(t, rhel8, defaultSelection), state)) > 0 {
		t.Error("got moves for an unknown previous boot")
	}
}
