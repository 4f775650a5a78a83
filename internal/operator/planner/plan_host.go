// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// hostPlanner collects the steps of one host. Only steps changes while it plans. A decision that another
// part of the plan needs is returned as a value.
type hostPlanner struct {
	*comparison
	host   *fleet.Host
	record openbao.Host

	name         string // the host's name in OpenBao until the phase Grant renames it
	previousName string // "" unless this plan renames the host
	isNew        bool   // whether OpenBao has no record of the host
	isNamed      bool   // whether the operator has named the host on the command line
	firstJoin    bool   // whether the host has never joined, or its last join is incomplete

	earlierRoles []string // see [Observed.EarlierRolePaths]

	steps Steps
}

func (c *comparison) newHostPlanner(h *fleet.Host) *hostPlanner {
	record, enrolled := c.observed.RecordOf(h)
	p := &hostPlanner{comparison: c, host: h, record: record, name: c.observed.nameOf(h), isNew: !enrolled}
	if p.name != h.Name {
		p.previousName = h.PreviousName
	}
	p.isNamed = slices.Contains(c.options.NamedHosts, h.Name)
	p.firstJoin = !record.HasLoggedIn() || strings.HasPrefix(c.observed.Policies[h.Name], joiningMarker)
	p.earlierRoles = c.observed.EarlierRolePaths(h)
	return p
}

// planHost returns the plan for one host. The calls follow the order within the phase Grant: a policy needs
// its PKI roles, and a host's record needs its policy.
func (c *comparison) planHost(h *fleet.Host) *HostDiff {
	p := c.newHostPlanner(h)
	p.planTPMReplacement()
	roles := p.planRoles()
	grants := p.decideGrants()
	boot := p.compareBoot()
	v := p.decideVisit(roles, boot, p.collectDrift(roles, grants))
	p.planPackagePolicies(v)
	p.planVisit(v, roles)
	p.planLoginKey(v)
	p.warnAboutEarlierTokens(grants)
	p.planPolicy(v, roles, grants)
	p.planRename()
	p.planHostRecord()
	p.addBootSteps(v, boot)
	p.planUncertifiedTPM()
	p.planKeylime(v, grants)
	p.finishVisit(v, roles)
	return p.summarize(v, roles)
}

func (p *hostPlanner) summarize(v visit, roles *rolePlan) *HostDiff {
	d := &HostDiff{
		Host: p.host.Name, New: p.isNew, PreviousName: p.previousName, firstJoin: p.firstJoin,

		Steps:          p.steps,
		AddedNames:     p.steps.names(aboutAddedNames),
		RemovedNames:   p.steps.names(aboutRemovedNames),
		Details:        p.steps.texts(aboutAccess, aboutSettings, aboutRecords, aboutSanctions),
		ServiceEffects: p.steps.texts(aboutServices),

		Rejoin: v.rejoin, Renewals: v.renewals, Upgrade: v.upgrade, SSHRequired: v.isRequired,
		NegatedArgs: v.negatedArgs, JoinFlags: p.joinFlags(v), Successors: roles.newSuccessors, Handovers: p.handovers(roles),
	}
	d.CannotRenew = p.record.IsBlocked() || p.staysRestricted()
	if p.isNewMachine() && p.hasRecordBeforeJoin() {
		d.TPM = p.host.TPM
	}
	if v.connects || v.readsLoginKey {
		d.SSH = p.host.SSH.String()
		d.Local = p.options.IsLocal != nil && p.options.IsLocal(p.host.SSH)
		d.RuntimePolicies = p.runtimePolicies()
	}
	return d
}

// addStep adds a step that sends the requests. The caller adds the plan's lines with [Step.announce].
func (p *hostPlanner) addStep(phase Phase, sentence string, requests ...openbao.Change) *Step {
	step := &Step{Phase: phase, Sentence: sentence, Requests: requests}
	p.steps = append(p.steps, step)
	return step
}

// addAnnouncedStep adds a step whose sentence is also its line in the plan.
func (p *hostPlanner) addAnnouncedStep(phase Phase, sentence string, requests ...openbao.Change) *Step {
	step := p.addStep(phase, sentence, requests...)
	step.announce(aboutRecords, "%s", sentence)
	return step
}

// addAction adds a step that needs the host.
func (p *hostPlanner) addAction(phase Phase, sentence string, action Action) *Step {
	step := p.addStep(phase, sentence)
	step.Action = action
	return step
}

func (c *comparison) warnf(format string, args ...any) {
	c.diff.Warnings = append(c.diff.Warnings, fmt.Sprintf(format, args...))
}

// warnAboutAccess notes a permission that a host keeps, although the file does not grant it.
func (p *hostPlanner) warnAboutAccess(format string, args ...any) {
	p.diff.ExtraAccess = append(p.diff.ExtraAccess, p.host.Name)
	p.warnf("%s %s", p.host.Name, fmt.Sprintf(format, args...))
}

// joinHint explains how to join a host with the given arguments without SSH.
func joinHint(args []string) string {
	return `run "` + termsafe.Command(append([]string{"omen", "join-command"}, args...)...) + `" here, then run its output on the host`
}
