// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
)

// narrowPolicy returns the host's present policy without the managed rules that its new policy lacks. A rule
// that was widened by hand gets omen's text back. The result has no markers.
func (p *hostPlanner) narrowPolicy(policy renderedPolicy, roles *rolePlan, grants grantPlan) string {
	present := p.basePolicy()
	if present == policy.complete {
		return present
	}
	rules, _ := openbao.ParseRules(present) // renderPolicy has parsed it
	lost, _ := openbao.ParseRules(p.grantRules(p.name, grants.lost()...))
	narrowed := present
	for _, r := range slices.Backward(rules) {
		var allowed string
		switch {
		case slices.Contains(r.Capabilities, "deny"):
			continue
		case slices.Contains(roles.withdrawn, p.observed.Roles[rolePathOf(r)]):
			allowed = "" // the role stays, so the rule must go
		case p.isRoleRule(r): // the role decides what it signs, and these rules mark it as managed
			allowed = pkiRoleRules(rolePathOf(r))
		case p.isReportRule(r):
			allowed = formatRule(report.Path(p.observed.AuthPath, p.name), "update") + p.listRule(p.name) + p.controllerRule(p.host)
		case !slices.ContainsFunc(lost, r.Equal): // a kept grant, or the operator's own rule
			continue
		}
		if text, isChanged := narrowRule(r, allowed); isChanged {
			narrowed = narrowed[:r.Start] + text + strings.TrimPrefix(narrowed[r.End:], "\n")
		}
	}
	if p.losesEarlierMounts() {
		narrowed = p.withoutEarlierMounts(narrowed)
	}
	if narrowed != present && hasSameRules(narrowed, policy.complete) {
		return policy.complete // saves a second write
	}
	return narrowed
}

// narrowRule returns the allowed rule that replaces r, or "" if r has to go.
func narrowRule(r openbao.Rule, allowed string) (text string, isChanged bool) {
	rules, _ := openbao.ParseRules(allowed) // generated rules always parse
	for _, a := range rules {
		if a.Path == r.Path && len(lists.Subtract(a.Capabilities, r.Capabilities...)) == 0 {
			return allowed[a.Start:a.End] + "\n", !a.Equal(r)
		}
	}
	return "", true
}

func hasSameRules(a, b string) bool {
	rulesA, _ := openbao.ParseRules(a) // hasRules rejects an invalid policy
	rulesB, _ := openbao.ParseRules(b)
	return hasRules(rulesA, b) && hasRules(rulesB, a)
}

// planPolicyWithdrawal adds the step that stores the narrowed policy.
func (p *hostPlanner) planPolicyWithdrawal(narrowed string, roles *rolePlan, grants grantPlan) *Step {
	step := p.addStep(Withdraw, "restrict the host's policy")
	if narrowed == p.basePolicy() {
		return step
	}
	step.Requests = []openbao.Change{policyChange(p.name, withMarkersOf(p.observed.Policies[p.name], narrowed))}
	remaining, _ := openbao.ParseRules(narrowed) // narrowPolicy keeps the policy valid
	for _, e := range grants.lost() {
		step.announce(aboutAccess, "remove the permission to %s", describeGrant(e))
		step.Effects = append(step.Effects, describeLoss(remaining, p.grantRules(p.name, e), describeGrant(e)))
	}
	for _, permission := range lists.Subtract(p.listPermissions(p.basePolicy()), p.listPermissions(narrowed)...) {
		step.announce(aboutAccess, "remove the permission to %s", permission)
		step.Effects = append(step.Effects, "the host has lost the rule that lets it "+permission)
	}
	for _, role := range roles.withdrawn {
		step.Phase = min(step.Phase, p.withdrawalPhase(role))
		step.announceNames(aboutRemovedNames, role.Program(), role.Names())
		step.announce(aboutAccess, "remove the permission to use %s. The role stays, because omen did not write it", role.Path())
		step.Effects = append(step.Effects, describeLoss(remaining, pkiRoleRules(role.Path()), "use "+role.Path()))
	}
	if p.mayPoll(p.host) && p.controllerRule(p.host) == "" {
		const permission = "report on Keylime or suspend quarantines"
		step.Effects = append(step.Effects, describeLoss(remaining, formatRule(keylimestate.Path(p.observed.AuthPath), "update"), permission))
		if !p.stopsPolling() { // planEndOfPolling has a line for that
			step.announce(aboutSanctions, "remove the permission to %s", permission)
		}
	}
	return step
}

// describeLoss states the effect of removing generated rules from a policy, which an operator's own rule
// may defeat.
func describeLoss(remaining openbao.Rules, removed, permission string) string {
	rules, _ := openbao.ParseRules(removed) // generated rules always parse
	for _, r := range rules {
		if match := remaining.Match(r.Path); match.Allows(r.Capabilities[0]) {
			return "only the hand-written rule for " + match.Path + " still lets the host " + permission
		}
	}
	return "the host can no longer " + permission
}
