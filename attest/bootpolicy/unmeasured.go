// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
)

// NothingQuoted returns the State of a machine whose quote covers no PCR. Either the TPM lacks the
// bank, or the host is hiding what it booted. This state has no PCR digest, and fails every check
// regardless of the baselines.
func NothingQuoted(selection attest.Selection) *State {
	return &State{
		Bank: selection.Bank, PCRs: []int{},
		SecureBoot: eventlog.SecureBootUnknown, SecureBootReason: "the quote covers no PCR",
	}
}

// QuotesNothing reports whether s was created by [NothingQuoted].
func (s *State) QuotesNothing() bool { return s.Bank != "" && len(s.PCRs) == 0 }

// Unmeasured returns an explanation and a hint if s contains no evidence of what the machine
// booted. Otherwise it returns "".
//
// An unmeasured state must never become a baseline, because many machines share it. Also, if the
// firmware leaves PCRs at zero, an attacker can extend them after boot (CVE-2021-42299).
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

// knownValues returns the PCR values, with nil for each value that is unknown. If s contains only
// the PCR digest, knownValues can still recognize one case: PCRs that the firmware has never
// extended. It then returns their reset values.
func (s *State) knownValues() [][]byte {
	values := make([][]byte, len(s.PCRs))
	for i := range min(len(values), len(s.Values)) {
		values[i], _ = hex.DecodeString(s.Values[i]) // cannot fail: Observe stores valid hex
	}
	if len(s.Values) > 0 {
		return values
	}
	for _, withSeparator := range []bool{false, true} {
		reset := pcrResetValues(s.Selection(), withSeparator)
		if digest := sha256.Sum256(slices.Concat(reset...)); s.PCRDigest == hex.EncodeToString(digest[:]) {
			return reset
		}
	}
	return values
}

// pcrResetValues returns an all-zero value for each selected PCR. If withSeparator is set, it extends
// the values with [attest.OSSeparator] as systemd does.
func pcrResetValues(selection attest.Selection, withSeparator bool) [][]byte {
	values := make([][]byte, len(selection.PCRs))
	for i, pcr := range selection.PCRs {
		values[i] = make([]byte, selection.Hash().Size())
		if withSeparator && attest.HasOSSeparator(pcr) {
			values[i] = selection.WithOSSeparator(values[i])
		}
	}
	return values
}
