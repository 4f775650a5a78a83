// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// unmovedNames returns the names of a role without those that the file assigns to another host, and without
// wildcards that cover such names.
func (p *hostPlanner) unmovedNames(role *pkirole.Role) []string {
	cert, _ := program.CertificateByName(role.Program())
	return slices.DeleteFunc(role.Names(), func(name string) bool {
		for _, claim := range fleet.Claims(cert.Usages(), []string{name}) {
			if owner := p.claimOwners[claim]; owner != nil && owner != p.host {
				return true
			}
		}
		return p.mustGiveUpWildcard(p.host.Name, role, name)
	})
}

// withdrawalPhase returns the phase in which a role is narrowed or deleted.
func (p *hostPlanner) withdrawalPhase(role *pkirole.Role) Phase {
	if len(p.unmovedNames(role)) < len(role.Names()) {
		return Release
	}
	return Withdraw
}

// narrowRole takes the names that wanted lacks from a role. It also returns the role after that step.
func (p *hostPlanner) narrowRole(role *pkirole.Role, wanted fleet.Certificate) (*Step, *pkirole.Role) {
	_, role = p.keepNames(role, p.unmovedNames(role))
	return p.keepNames(role, wanted.Names)
}

// releaseNames takes only the names that move to another host from a role.
func (p *hostPlanner) releaseNames(role *pkirole.Role) *Step {
	step, _ := p.keepNames(role, p.unmovedNames(role))
	return step
}

func (p *hostPlanner) keepNames(role *pkirole.Role, names []string) (*Step, *pkirole.Role) {
	step := p.addStep(p.withdrawalPhase(role), "restrict the PKI role "+role.Path())
	lost := lists.Subtract(role.Names(), names...)
	if len(lost) == 0 {
		return step, role
	}
	patch := fleet.NameFields(lists.Subtract(role.Names(), lost...))
	step.Requests = []openbao.Change{openbao.Patch(role.Path(), patch)}
	step.Effects = describeLostNames(role, lost)
	return step, patched(role, patch)
}

func (p *hostPlanner) deleteRole(role *pkirole.Role) *Step {
	step := p.addStep(p.withdrawalPhase(role), "delete the PKI role "+role.Path(), openbao.Delete(role.Path()))
	step.Effects = describeLostNames(role, role.Names())
	return step
}

func patched(role *pkirole.Role, patch openbao.Fields) *pkirole.Role {
	fields := maps.Clone(role.Fields)
	maps.Copy(fields, patch)
	after, _ := pkirole.ParseRole(role.Mount, role.Name, fields) // the role has been parsed, and the patch is generated
	return after
}

func describeLostNames(role *pkirole.Role, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	return []string{"the PKI role " + role.Path() + " no longer signs " + strings.Join(names, ", ")}
}

// withdrawGrants removes the lost grants from the host's present policy, and adds nothing to it.
func (p *hostPlanner) withdrawGrants(grants grantPlan) {
	if len(grants.lost()) == 0 {
		return
	}
	text := withoutRules(p.observed.Policies[p.name], p.grantRules(p.name, grants.lost()...))
	step := p.addStep(Withdraw, "restrict the host's policy", policyChange(p.name, text))
	for _, e := range grants.lost() {
		step.announce(aboutAccess, "remove the permission to %s", describeGrant(e))
		step.Effects = append(step.Effects, "the host can no longer "+describeGrant(e))
	}
}
