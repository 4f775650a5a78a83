// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
)

// What firmware has not measured is nothing to hold a machine against, however it is
// known.
func TestUnmeasured(t *testing.T) {
	zero := func(selection attest.Selection, bend func(values [][]byte)) *State {
		values := make([][]byte, len(selection.PCRs))
		for i := range values {
			values[i] = make([]byte, selection.Hash().Size())
		}
		bend(values)
		s, err := Observe(selection, values, sha256.Sum256(bytes.Join(values, nil)), nil)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	firmware := attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}}
	none := func([][]byte) {}
	kernel := attest.Selection{Bank: "sha384", PCRs: []int{0, 7, 10}}
	separate := func(values [][]byte) {
		for i := range values {
			values[i] = firmware.WithOSSeparator(values[i])
		}
	}
	for name, row := range map[string]struct {
		state *State
		says  string
	}{
		"only systemd's separator":    {zero(firmware, separate), "all zero"},
		"the separator's digest":      {FromDigest(firmware, sha256.Sum256(bytes.Repeat(firmware.WithOSSeparator(make([]byte, 32)), 8))), "all zero"},
		"the separator at locality 3": {zero(firmware, func(v [][]byte) { v[0][31] = 3; separate(v) }), "all zero"},
		"the separator after a boot":  {zero(firmware, func(v [][]byte) { v[7][0] = 1; separate(v) }), ""},
		"a boot":                      {boot(t, rhel8, usual), ""},
		"its digest":                  {FromDigest(usual, [32]byte{1}), ""},
		"no PCR":                      {NothingQuoted(kernel), "run tpm2_pcrallocate sha384:all+sha1:none"},
		"zeros":                       {zero(usual, none), "all zero"},
		"their digest":                {FromDigest(usual, sha256.Sum256(make([]byte, 32*len(usual.PCRs)))), "all zero"},
		"a start at locality 3":       {zero(usual, func(v [][]byte) { v[0][31] = 3 }), "all zero"},
		"only the kernel's PCR":       {zero(kernel, func(v [][]byte) { v[2][0] = 1 }), "all zero"},
		"one of the firmware's":       {zero(kernel, func(v [][]byte) { v[1][0] = 1 }), ""},
		"none of the firmware's":      {zero(attest.Selection{Bank: "sha256", PCRs: []int{8, 14}}, none), ""},
	} {
		if got := row.state.Unmeasured(); (got == "") != (row.says == "") || !strings.Contains(got, row.says) {
			t.Errorf("%s: %q, want %q", name, got, row.says)
		}
	}
}

// A quote over no PCR passes no check, whatever baselines have.
func TestNothingQuoted(t *testing.T) {
	nothing, state := sha256.Sum256(nil), NothingQuoted(usual)
	all := Baseline{Entries: []Entry{{State: *state}}, PCRDigests: []string{"", hex.EncodeToString(nothing[:])}}
	for _, check := range []Check{PCRValues, SecureBoot, SecureBootKeys, BootComponents} {
		wantEnforced(t, only(check, Enforce, all), state, attest.RulePCRSelection, "the quote covers no PCR")
		wantMonitored(t, only(check, Monitor, all), state, check, attest.RulePCRSelection, "the quote covers no PCR")
	}
	if moves := Moves(state, boot(t, rhel8, usual)); len(moves) != len(usual.PCRs) || moves[1].Text != "PCR 1: was not quoted" {
		t.Errorf("%+v", moves)
	}
	if len(Moves(state, nil))+len(Moves(boot(t, rhel8, usual), state)) > 0 {
		t.Error("something moved from a boot that nobody knows")
	}
}
