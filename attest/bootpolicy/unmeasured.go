// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
)

// NothingQuoted is the State of a machine whose quote covers no PCR: its TPM does not have
// the bank, or the host hides what it booted. No check accepts it, whatever baselines say,
// and it has no digest that a list could name.
func NothingQuoted(selection attest.Selection) *State {
	return &State{
		Bank: selection.Bank, PCRs: []int{},
		SecureBoot: eventlog.SecureBootUnknown, SecureBootReason: "the quote covers no PCR",
	}
}

// QuotesNothing reports that the state is one of [NothingQuoted].
func (s *State) QuotesNothing() bool { return s.Bank != "" && len(s.PCRs) == 0 }

// Unmeasured says why a state does not show what the machine booted, and what to do about
// it; "" where it does. No baseline may be made of such a state: many machines have the same
// one, and what firmware leaves at zero anybody can extend after the boot (CVE-2021-42299).
func (s *State) Unmeasured() string {
	reason, hint := s.Selection().Unmeasured(s.knownValues())
	if reason == "" {
		return ""
	}
	if s.QuotesNothing() {
		reason = "the quote covers no PCR, like that of a TPM whose " + s.Bank + " bank is not active"
	}
	return "nothing was measured: " + reason + ". To change that, " + hint
}

// knownValues are the PCRs, as far as they are known: where there is the digest alone, all of
// them if it is that of PCRs which the firmware has not extended.
func (s *State) knownValues() [][]byte {
	values := make([][]byte, len(s.PCRs))
	for i := range min(len(values), len(s.Values)) {
		values[i], _ = hex.DecodeString(s.Values[i]) // our own
	}
	if len(s.Values) > 0 {
		return values
	}
	for _, withSeparator := range []bool{false, true} {
		reset := resetValues(s.Selection(), withSeparator)
		if digest := sha256.Sum256(slices.Concat(reset...)); s.PCRDigest == hex.EncodeToString(digest[:]) {
			return reset
		}
	}
	return values
}

// resetValues returns zeros for each selected PCR. If separated is set, it extends them with
// [attest.OSSeparator] as systemd does.
func resetValues(selection attest.Selection, withSeparator bool) [][]byte {
	values := make([][]byte, len(selection.PCRs))
	for i, pcr := range selection.PCRs {
		values[i] = make([]byte, selection.Hash().Size())
		if withSeparator && attest.HasOSSeparator(pcr) {
			values[i] = selection.WithOSSeparator(values[i])
		}
	}
	return values
}
