// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"maps"
	"slices"

	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/signedboot"
)

// addUnlessExempt adds the failure of a rule about the chain from shim to the kernel. See
// [Policy.Exemptions].
func (ev *evaluator) addUnlessExempt(result *checkResult, check Check, f Finding) {
	if slices.Contains(ev.policy.Exemptions, check) {
		result.advisories = append(result.advisories, f)
		return
	}
	result.addFinding(f)
}

func (ev *evaluator) checkShim(result *checkResult) {
	if gap := ev.state.SecureBootGap; gap != "" {
		ev.addUnlessExempt(result, SecureBoot, Finding{PCR: new(7), Text: "PCR 7: " + gap})
	}
}

// checkSigners requires that active entries contain every signer. The key variables are not enough,
// because shim also trusts machine owner keys (MOKs).
//
// Lists of digests and older entries have no signers. If the baselines have any of these, a signer
// that no entry contains may be intended, and is only reported.
func (ev *evaluator) checkSigners(result *checkResult) {
	if len(ev.allowed.entries) == 0 {
		return
	}
	if until, ok := ev.allowed.findEntry(ev.state.samePCR7); ok {
		result.until = earlierExpiry(result.until, until)
		return
	}
	isComplete := !slices.ContainsFunc(ev.policy.Baselines, func(b Baseline) bool { return len(b.Keys[eventlog.DB]) > 0 })
	var known []string
	for _, e := range ev.allowed.entries {
		if e.State.predatesSigners() {
			isComplete = false
		}
		known = slices.AppendSeq(known, maps.Keys(e.State.Signers))
		result.until = earlierExpiry(result.until, e.Expires)
	}
	if gap := ev.state.SecureBootGap; gap != "" {
		ev.addUnlessExempt(result, SecureBootKeys, Finding{PCR: new(7), Text: "PCR 7: the signers are unknown: " + gap})
	}
	signers := signedboot.Signers(ev.state.Signers)
	for _, id := range signers.Except(known) {
		f := Finding{PCR: new(7), Text: "PCR 7: the signer " + signers.Label(id) + " is not in any current baseline"}
		if isComplete {
			ev.addUnlessExempt(result, SecureBootKeys, f)
		} else {
			result.advisories = append(result.advisories, f)
		}
	}
}

// checkKernelMeasured rejects a boot that ends with a component which the entries know only as a
// boot loader that goes on to measure a kernel. A listed digest could be either, and passes.
func (ev *evaluator) checkKernelMeasured(result *checkResult) {
	last := ev.state.lastLoaded()
	if slices.ContainsFunc(ev.policy.Baselines, func(b Baseline) bool { return slices.Contains(b.Components, last.Digest) }) {
		return
	}
	until, ok := ev.allowed.findEntry(func(s *State) bool {
		other := s.lastLoaded()
		return other != nil && other.Digest == last.Digest
	})
	if !ok {
		ev.addUnlessExempt(result, BootComponents, last.newFinding("no kernel was measured after it, unlike in the baselines"))
	}
	result.until = earlierExpiry(result.until, until)
}
