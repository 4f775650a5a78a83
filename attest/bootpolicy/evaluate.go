// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"fmt"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
)

// evaluator runs the checks of one Policy on one State.
type evaluator struct {
	policy  *Policy
	state   *State
	allowed *allowList
}

// Evaluate checks state against the policy at the time now. It runs these checks in order, and
// skips those whose mode is Off:
//
//   - [PCRValues]
//   - [SecureBoot]
//   - [SecureBootKeys]
//   - [BootComponents]
//
// The state is accepted unless a check in mode Enforce fails. A state whose quote covers no PCR
// fails every check, and a nil state is always rejected. The returned verdict is never nil.
func (p *Policy) Evaluate(state *State, now time.Time) *Verdict {
	v := new(Verdict)
	if state == nil {
		return v
	}
	ev := &evaluator{policy: p, state: state, allowed: p.allowListAt(now)}
	rejected := false
	for _, c := range []struct {
		check Check
		mode  Mode
		run   func() checkResult
	}{
		{PCRValues, p.PCRValues, ev.checkPCRValues},
		{SecureBoot, p.SecureBoot, ev.checkSecureBoot},
		{SecureBootKeys, p.SecureBootKeys, ev.checkSecureBootKeys},
		{BootComponents, p.BootComponents, ev.checkBootComponents},
	} {
		mode := c.mode.effective()
		if mode == Off {
			continue
		}
		if state.QuotesNothing() {
			c.run = ev.emptyQuoteResult
		}
		if v.addResult(c.check, mode, c.run()) {
			rejected = true
		}
	}
	v.Accepted = !rejected
	if rejected {
		v.Until = time.Time{}
	}
	return v
}

// emptyQuoteResult returns a failed result for a quote that covers no PCR. Such a quote fails
// every check in the same way.
func (ev *evaluator) emptyQuoteResult() (result checkResult) {
	result.addFinding(Finding{Rule: attest.RulePCRSelection, Text: ev.state.Unmeasured()})
	return result
}

// checkPCRValues passes if the quoted PCR digest is explicitly listed, or matches an active
// baseline entry with the same PCR selection. If there are several matches, the result is valid
// until the last of them expires.
func (ev *evaluator) checkPCRValues() (result checkResult) {
	until, ok := ev.allowed.pcrDigests[ev.state.PCRDigest]
	if !ok { // a listed digest never expires
		until, ok = ev.allowed.findEntry(ev.state.SameValues)
	}
	if ok {
		result.until = until
		return result
	}
	ev.explainDigestMismatch(&result)
	return result
}

// reportMissingEvidence adds a finding to result and returns true if the event log cannot be used
// to check pcr. The possible reasons are:
//
//   - there is no event log
//   - pcr was not quoted
//   - pcr is 7 and its events cannot be interpreted
func (ev *evaluator) reportMissingEvidence(result *checkResult, pcr int) bool {
	text := ""
	switch {
	case !ev.state.Log && ev.state.SecureBootReason != "":
		text = ev.state.SecureBootReason
	case !ev.state.Log:
		text = "no event log"
	case !ev.state.logCovers(pcr):
		text = fmt.Sprintf("PCR %d is not quoted: add it to the role's pcrs", pcr)
	case pcr == 7 && !ev.state.keysKnown():
		text = fmt.Sprintf("PCR 7: Secure Boot state is unknown: %s", ev.state.SecureBootReason)
	default:
		return false
	}
	result.addFinding(Finding{Rule: attest.RuleEventLog, PCR: new(pcr), Text: text})
	return true
}

// checkSecureBoot requires that the event log proves the Secure Boot state, that Secure Boot is
// on, and that shim verifies signatures.
func (ev *evaluator) checkSecureBoot() (result checkResult) {
	if ev.reportMissingEvidence(&result, 7) {
		return result
	}
	if !ev.state.secureBootKnown() {
		result.addFinding(Finding{Rule: attest.RuleEventLog, PCR: new(7), Text: "PCR 7: " + ev.state.SecureBootReason})
		return result
	}
	if ev.state.SecureBoot != eventlog.SecureBootOn {
		result.addFinding(Finding{PCR: new(7), Text: "PCR 7: Secure Boot is " + string(ev.state.SecureBoot)})
	}
	ev.checkShim(&result)
	return result
}

// checkSecureBootKeys checks, in order, that:
//
//   - the event log proves the Secure Boot keys
//   - the baselines list at least one key variable
//   - each listed variable has an accepted digest
//   - each signer is known
//
// A variable that was not measured is accepted only if an active baseline entry also lacks it.
func (ev *evaluator) checkSecureBootKeys() (result checkResult) {
	if ev.reportMissingEvidence(&result, 7) {
		return result
	}
	if len(ev.allowed.keys) == 0 {
		result.addFinding(Finding{PCR: new(7), Text: "PCR 7: no current baseline lists Secure Boot keys"})
		return result
	}
	for _, name := range keyVariableNames {
		acceptedDigests, listed := ev.allowed.keys[name]
		if !listed {
			continue
		}
		digest, measured := ev.state.Keys[name]
		text := fmt.Sprintf("PCR 7: %s: digest %s is not in any current baseline", name, shortDigest(digest))
		if !measured {
			digest = notMeasuredDigest
			text = fmt.Sprintf("PCR 7: %s was not measured, but current baselines require it", name)
		}
		until, ok := acceptedDigests[digest]
		if !ok {
			result.addFinding(Finding{PCR: new(7), Text: text})
			continue
		}
		result.until = earlierExpiry(result.until, until)
	}
	ev.checkSigners(&result)
	return result
}

// checkBootComponents checks, in order, that:
//
//   - the event log was verified against PCR 4
//   - the baselines list at least one component
//   - the state has at most MaxComponents components
//   - a boot loader or kernel was measured
//   - every component has an accepted digest
//   - the kernel is still measured
func (ev *evaluator) checkBootComponents() (result checkResult) {
	if ev.reportMissingEvidence(&result, 4) {
		return result
	}
	if len(ev.allowed.components) == 0 {
		result.addFinding(Finding{Text: "no current baseline lists components"})
	}
	if ev.state.MoreComponents {
		result.addFinding(Finding{Text: fmt.Sprintf("more than %d components", MaxComponents)})
	}
	if ev.state.lastLoaded() == nil {
		result.addFinding(Finding{Rule: attest.RuleEventLog, PCR: new(4), Text: "PCR 4: no boot loader or kernel was measured"})
	}
	for _, c := range ev.state.Components {
		until, ok := ev.allowed.components[c.Digest]
		if !ok {
			result.addFinding(c.newFinding("digest " + shortDigest(c.Digest) + " is not in any current baseline"))
			continue
		}
		result.until = earlierExpiry(result.until, until)
	}
	if len(result.findings) == 0 {
		ev.checkKernelMeasured(&result)
	}
	return result
}

// newFinding returns a finding about the component. It prefixes text with the PCR and the
// component's name, as in "PCR 4: /EFI/debian/shimx64.efi: ".
func (c Component) newFinding(text string) Finding {
	name := c.Name
	if name == "" {
		name = fmt.Sprintf("event %d", c.Event)
	}
	return Finding{
		PCR: new(c.PCR), Event: c.Event, Component: c.Name,
		Text: fmt.Sprintf("PCR %d: %s: %s", c.PCR, name, text),
	}
}
