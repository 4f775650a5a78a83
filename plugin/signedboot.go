// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/signedboot"
)

// selectionFor returns the PCRs that a TPM must quote. A signed boot policy needs further PCRs. They
// are not added to the role, whose baselines and pins depend on its selection.
func selectionFor(ctx context.Context, rd recordReader, r *role, id attest.TPMID) (attest.Selection, error) {
	ref, err := get[hostRef](ctx, rd, tpmPrefix+string(id))
	if err != nil || ref == nil {
		return r.selection(), err
	}
	h, err := get[host](ctx, rd, hostPrefix+ref.Host)
	return h.selection(r), err
}

// selection returns the PCRs that the host must quote under a role. The receiver may be nil.
func (h *host) selection(r *role) attest.Selection {
	if h == nil || h.SignedBoot == nil {
		return r.selection()
	}
	return signedboot.Widen(r.selection())
}

func (a *admission) checkSelection(p proof) error {
	if !slices.Equal(p.challenge.selection.PCRs, a.hostRecord.selection(a.role).PCRs) {
		return attest.Refuse(attest.RuleState, "boot policy of host %s changed since the challenge", a.hostName)
	}
	return nil
}

// checkSignedBoot adds the facts of the boot to r, if the host has a signed boot policy. If the policy
// is enforced and violated, it also changes the verdict in r, and returns a refusal.
func (a *admission) checkSignedBoot(p proof, r *verdictRecord) error {
	policy := a.hostRecord.SignedBoot
	if policy == nil {
		return nil
	}
	if r.State.Log {
		r.Signed = signedboot.Observe(p.challenge.selection, p.request.PCRs, p.request.EventLog)
	} else {
		r.Signed = signedboot.UnreadableBecause(cmp.Or(r.State.Unmeasured(), r.State.SecureBootReason))
	}
	if !policy.IsEnforced() {
		return nil
	}
	violations := policy.Evaluate(r.Signed)
	if len(violations) == 0 {
		return nil
	}
	rule := attest.RuleBootPolicy
	if r.State.QuotesNothing() {
		rule = attest.RulePCRSelection
	} else if r.Signed.Unreadable {
		rule = attest.RuleEventLog
	}
	r.Verdict.Accepted = false
	r.Verdict.Until = time.Time{}
	for _, v := range violations {
		r.Verdict.Findings = append(r.Verdict.Findings, bootpolicy.Finding{Check: bootpolicy.Check(v.Check), Mode: bootpolicy.Enforce, Rule: rule, Text: v.Text})
	}
	first := violations[0]
	// OpenBao logs the refusal, and an option may be a password.
	return attest.Refuse(rule, "%s: %s", first.Check, signedboot.Redact(first.Check, first.Text))
}

// hasOutdatedRecord reports whether operators should know that the host's record has version 0.
func (r *verdictRecord) hasOutdatedRecord(policy *signedboot.Policy) bool {
	facts := *r.Signed
	if !facts.CanUpgradeRecord() && r.State != nil { // older facts do not name the boot loader, and a guess suffices for advice
		facts.GRUBKernel = slices.ContainsFunc(r.State.Components, func(c bootpolicy.Component) bool {
			return strings.Contains(strings.ToLower(c.Name), "grub")
		})
	}
	return policy.Recorded.IsOutdatedFor(&facts)
}
