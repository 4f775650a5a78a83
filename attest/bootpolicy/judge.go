// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
)

// evaluator is one State before one Policy.
type evaluator struct {
	state   *State
	allowed *allowList
}

// Judge compares a State with the policy at a time. A nil State is refused. The
// verdict is never nil.
func (p *Policy) Judge(state *State, now time.Time) *Verdict {
	v := new(Verdict)
	if state == nil {
		return v
	}
	ev := &evaluator{state: state, allowed: p.allowListAt(now)}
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
			c.run = ev.failNothingQuoted
		}
		rejected = v.addResult(c.check, mode, c.run()) || rejected
	}
	v.Accepted = !rejected
	if rejected {
		v.Until = time.Time{}
	}
	return v
}

// failNothingQuoted is what every check says of a quote over no PCR.
func (ev *evaluator) failNothingQuoted() (result checkResult) {
	result.addFinding(Finding{Rule: attest.RulePCRSelection, Text: ev.state.Unmeasured()})
	return result
}

func (ev *evaluator) checkPCRValues() (result checkResult) {
	until, ok := ev.allowed.pcrDigests[ev.state.PCRDigest]
	for _, e := range ev.allowed.entries {
		if !e.State.SameValues(ev.state) {
			continue
		}
		if ok {
			until = laterExpiry(until, e.Expires)
		} else {
			until, ok = e.Expires, true
		}
	}
	if ok {
		result.until = until
		return result
	}
	ev.explainDigestMismatch(&result)
	return result
}

// reportMissingEvidence finds why the log cannot answer a question about a PCR.
func (ev *evaluator) reportMissingEvidence(result *checkResult, pcr int) bool {
	text := ""
	switch {
	case !ev.state.Log && ev.state.SecureBootReason != "":
		text = ev.state.SecureBootReason
	case !ev.state.Log:
		text = "no event log"
	case !ev.state.logCovers(pcr):
		text = fmt.Sprintf("PCR %d is not quoted: add it to the role's pcrs", pcr)
	case pcr == 7 && !ev.state.secureBootKnown():
		text = fmt.Sprintf("PCR 7: Secure Boot state is unknown: %s", ev.state.SecureBootReason)
	default:
		return false
	}
	result.addFinding(Finding{Rule: attest.RuleEventLog, PCR: new(pcr), Text: text})
	return true
}

func (ev *evaluator) checkSecureBoot() (result checkResult) {
	if !ev.reportMissingEvidence(&result, 7) && ev.state.SecureBoot != eventlog.SecureBootOn {
		result.addFinding(Finding{PCR: new(7), Text: "PCR 7: Secure Boot is " + string(ev.state.SecureBoot)})
	}
	return result
}

func (ev *evaluator) checkSecureBootKeys() (result checkResult) {
	if ev.reportMissingEvidence(&result, 7) {
		return result
	}
	if len(ev.allowed.keys) == 0 {
		result.addFinding(Finding{PCR: new(7), Text: "PCR 7: no current baseline lists Secure Boot keys"})
		return result
	}
	for _, name := range keyNames {
		set, listed := ev.allowed.keys[name]
		if !listed {
			continue
		}
		digest, measured := ev.state.Keys[name]
		text := fmt.Sprintf("PCR 7: %s: digest %s is not in any current baseline", name, shortDigest(digest))
		if !measured {
			digest, text = notMeasured, fmt.Sprintf("PCR 7: %s was not measured, but current baselines require it", name)
		}
		until, ok := set[digest]
		if !ok {
			result.addFinding(Finding{PCR: new(7), Text: text})
			continue
		}
		result.until = earlierExpiry(result.until, until)
	}
	return result
}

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
	if !slices.ContainsFunc(ev.state.Components, func(c Component) bool { return c.PCR == 4 || c.Loader }) {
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
	return result
}

// newFinding is about the component: "PCR 4: /EFI/debian/shimx64.efi: " and a text.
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
