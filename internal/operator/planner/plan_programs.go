// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
)

// This file has the parts of a plan that only attest_programs needs. Unlike most keys, that key is off as soon as
// the file lacks it.

// changesPrograms reports whether the plan turns attest_programs on or off.
func (p *hostPlanner) changesPrograms() bool {
	return p.host.AttestPrograms != p.observed.Keylime.Record(p.name).WantsPrograms()
}

// checkPrograms rejects a change of attest_programs that cannot work. A host that keeps the setting is not
// checked, so that its reports cannot block later plans.
func (p *hostPlanner) checkPrograms(v visit, stored keylimestate.Record) {
	h := p.host
	if !h.AttestPrograms {
		p.checkEndOfPrograms(v, stored)
		return
	}
	if stored.WantsPrograms() {
		return
	}
	if reason, hint := p.findProgramsObstacle(v, stored); reason != "" {
		p.Add(h.LineOf("attest_programs"), hint, "%s cannot have attest_programs, because %s", h.Name, reason)
	}
}

// checkEndOfPrograms rejects an end of attest_programs that would fail the host. Its own policy no longer changes,
// so the host also needs protection until the controller has replaced that policy.
func (p *hostPlanner) checkEndOfPrograms(v visit, stored keylimestate.Record) {
	h := p.host
	isEnforced := stored.Status.State == keylimestate.Attested && keylimestate.IsHostPolicy(stored.Status.Policy)
	hasOwnPolicy := isEnforced || stored.Programs.IsAssigned()
	switch {
	case stored.Settings == nil:
		return
	case hasOwnPolicy && p.stopsManagingAgent():
		p.Add(h.LineOf("attest"), `keep attest without attest_programs until "omen apply --wait 5m" has succeeded. Then you can turn attest off`,
			"%s would stay in the verifier with a runtime policy that no longer follows its packages, so its next update would be a violation", h.Name)
	case p.keepsAdditionsAsPolicy(stored):
		p.Add(h.LineOf("attest"), `set attest = true, or name a policy that also lists the programs of the host's packages`,
			"%s would be checked against only its additions, the policy %q, so the programs of its packages would be violations", h.Name, stored.Settings.Additions())
	case hasOwnPolicy && v.upgrade != nil:
		p.Add(h.LineOf(""), `apply the file without --package first, and wait until "omen host" shows the new policy`,
			"%s cannot get a package while its attest_programs ends, because the verifier may still apply the policy that lacks the package", h.Name)
	}
}

// keepsAdditionsAsPolicy reports whether the host's additions would become its whole policy when attest_programs ends.
// A host whose own policy was never assigned may still have them as that.
func (p *hostPlanner) keepsAdditionsAsPolicy(stored keylimestate.Record) bool {
	if !stored.WantsPrograms() || p.stopsManagingAgent() {
		return false
	}
	policy := p.host.Policy
	if p.host.Attest == fleet.Unset {
		policy = stored.Settings.Policy
	}
	isAlreadyEnforced := policy == stored.Status.Policy && !stored.Programs.IsAssigned()
	return policy == stored.Settings.Additions() && !isAlreadyEnforced
}

// stopsManagingAgent reports whether the plan deletes the host's Keylime settings, if it has any.
func (p *hostPlanner) stopsManagingAgent() bool {
	return p.host.Attest == fleet.Off || (p.host.Attest == fleet.Unset && p.options.Prune)
}

// findProgramsObstacle returns why the host cannot get attest_programs, as far as OpenBao's records show. The
// controller reports any other obstacle as [keylimestate.StageBlocked].
func (p *hostPlanner) findProgramsObstacle(v visit, stored keylimestate.Record) (reason, hint string) {
	const upgradeHint = `upgrade that omen-agent, for example with "omen apply --package FILE"`
	offHint := "set attest_programs = false in [host." + p.host.Name + "]"
	controller := p.fleet.Controller()
	controllerRecord, _ := p.observed.RecordOf(controller)
	own, tenant := p.record.LastReport(), controllerRecord.LastReport()
	if p.isNewMachine() {
		own = nil
	}
	switch {
	case p.observed.Keylime.Format < keylimestate.ProgramsFormat:
		return "OpenBao's plugin is too old", `upgrade the plugin. See "Upgrade Omen" in /usr/share/doc/omen/docs/upgrade.md`
	case lacksApt(own):
		return "it does not use apt, and Omen reads only Debian packages", offHint
	case lacksApt(tenant):
		return "the tenant's host " + controller.Name + " does not use apt, which verifies the packages", "move tenant to a host with apt, or remove attest_programs"
	case predatesPrograms(own) && v.upgrade == nil:
		return "its omen-agent is too old", upgradeHint
	case predatesPrograms(tenant) && !p.mayPrecedeTenantUpgrade(stored):
		return "omen-agent on the tenant's host " + controller.Name + " is too old", upgradeHint + ", before you add attest_programs"
	case p.hasManualRuntimePolicy(stored):
		return "its Keylime agent has a runtime policy that was assigned by hand, and that Omen would not include",
			fmt.Sprintf(`store that policy under a name, put the name into attest, and run "%s" before you add attest_programs`, runline.Apply(p.host.Name))
	}
	return "", ""
}

func lacksApt(r *report.Report) bool {
	return r != nil && r.PackageManager != "" && r.PackageManager != report.Apt
}

func predatesPrograms(r *report.Report) bool { return r != nil && r.PackageManager == "" }

// mayPrecedeTenantUpgrade reports whether this plan upgrades hosts, and an old controller could do no harm until then.
// Such a controller takes the additions for the host's whole policy.
func (p *hostPlanner) mayPrecedeTenantUpgrade(stored keylimestate.Record) bool {
	return p.options.Version != "" && p.host.Policy == stored.Status.Policy
}

func (p *hostPlanner) hasManualRuntimePolicy(stored keylimestate.Record) bool {
	if keylimestatus.KeptRuntimePolicy(stored, keylimestate.Settings{}) != "" {
		return true
	}
	return stored.Settings == nil && slices.ContainsFunc(p.candidateAgents(p.host, stored), func(a keylimestate.Agent) bool { return a.HasRuntimePolicy })
}

// describeProgramsChange announces a change of attest_programs, or of its additions.
func (p *hostPlanner) describeProgramsChange(step *Step, stored keylimestate.Record, desired keylimestate.Settings) {
	switch {
	case desired.Programs && stored.WantsPrograms():
		step.announce(aboutRecords, "allow the programs of policy %q besides signed packages, instead of those of %q", desired.Additions(), stored.Settings.Additions())
		if stored.Programs.IsAssigned() {
			p.warnf("%s fails attestation if it has run a program that only policy %q allows", p.host.Name, stored.Settings.Additions())
		}
	case desired.Programs:
		step.announce(aboutRecords, "install an IMA policy and hooks for apt and dpkg")
		step.announce(aboutRecords, "after a reboot and a clean check, allow only programs from signed packages and from policy %q", desired.Additions())
	case desired.Policy == "":
		step.announce(aboutRecords, "stop checking programs, and remove the hooks for apt and dpkg. Keylime still checks the host's identity")
	default:
		step.announce(aboutRecords, "check programs against policy %q only, and remove the hooks for apt and dpkg", desired.Policy)
		if stored.Status.Policy != desired.Policy {
			p.warnf("%s fails attestation unless policy %q lists all of its programs, including those from packages. To check only its identity, set attest = true", p.host.Name, desired.Policy)
		}
	}
}

// planEndOfPrograms turns attest_programs off for a host whose attest key is gone too, which leaves the other
// settings as they are.
func (p *hostPlanner) planEndOfPrograms(stored keylimestate.Record) {
	desired := *stored.Settings
	desired.Programs = false
	desired.ReplacePolicy = true
	step := p.addStep(Withdraw, "end attest_programs", p.writeKeylimeSettings(p.name, desired))
	step.Effects = []string{describeStoredSettings(stored, desired)}
	p.describeProgramsChange(step, stored, desired)
}

// planProgramsPickup makes the host log in once more, because only a login tells it of the changed setting.
func (p *hostPlanner) planProgramsPickup(v visit) {
	if v.connects && p.changesPrograms() {
		p.addAction(Attest, "", Report)
	}
}

// recordProgramsDrift records the next step of an attested host whose programs are not checked as the file asks.
func (p *hostPlanner) recordProgramsDrift(a *keylimestatus.Attestation) {
	p.observed.Keylime.ExplainPrograms(a, p.name, p.record.LastReport())
	programs := a.Programs
	if programs == nil {
		return
	}
	drift := &Drift{Host: p.host.Name, Problem: programs.Detail, Hint: strings.TrimSpace(programs.Hint + "\n" + programs.Command), Waiting: programs.Waiting}
	isProblem := func(c keylimestatus.Caveat) bool { return c.Checks == keylimestatus.ProgramsNotChecked }
	if i := slices.IndexFunc(programs.Caveats, isProblem); i >= 0 && drift.Problem == "" {
		drift.Problem = programs.Caveats[i].Detail
		drift.Hint = programs.Caveats[i].Hint
	}
	if drift.Problem == "" {
		return
	}
	drift.Condition.Code = condition.ProgramsUnchecked
	p.diff.Drifts = append(p.diff.Drifts, drift)
	if programs.Waiting {
		drift.Problem = "waiting: " + drift.Problem
		return
	}
	p.diff.NeedCommand = append(p.diff.NeedCommand, p.host.Name)
	p.diff.mayBeRepaired = append(p.diff.mayBeRepaired, p.host.Name)
}

// ownListRule returns the policy rule with which a host sends its package list and reads the answer.
func ownListRule(authPath, host string) string {
	return readWriteRule(keylimestate.PackagesPath(authPath, host))
}

// listRule returns the host's rule for its own package list under the given name, or "".
func (p *hostPlanner) listRule(name string) string {
	if !p.host.AttestPrograms {
		return ""
	}
	return ownListRule(p.observed.AuthPath, name)
}

// allListsRule returns the rule with which the controller reads every host's package list.
func (c *comparison) allListsRule() string {
	return formatRule(keylimestate.PackagesPath(c.observed.AuthPath, "+"), "read")
}

func (p *hostPlanner) gainedListPermissions(policy renderedPolicy) []string {
	return lists.Subtract(p.listPermissions(policy.complete), p.listPermissions(p.basePolicy())...)
}

// listPermissions describes what a policy of the host allows on package lists.
func (p *hostPlanner) listPermissions(policy string) (permissions []string) {
	if !strings.Contains(policy, "/packages") { // saves parsing the policies of most hosts
		return nil
	}
	rules, _ := openbao.ParseRules(policy) // planPolicy reports an invalid policy
	if hasRules(rules, ownListRule(p.observed.AuthPath, p.name)) || hasRules(rules, ownListRule(p.observed.AuthPath, p.host.Name)) {
		permissions = append(permissions, "send its package list")
	}
	if hasRules(rules, p.allListsRule()) {
		permissions = append(permissions, "read the hosts' package lists")
	}
	return permissions
}
