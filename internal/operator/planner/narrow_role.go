// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"encoding/json"
	"fmt"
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

// losesNameToAnotherHost reports whether the file assigns one of a role's names to another host.
func (p *hostPlanner) losesNameToAnotherHost(role *pkirole.Role) bool {
	return len(p.unmovedNames(role)) < len(role.Names())
}

// withdrawalPhase returns the phase in which a role is narrowed or deleted.
func (p *hostPlanner) withdrawalPhase(role *pkirole.Role) Phase {
	if p.losesNameToAnotherHost(role) {
		return Release
	}
	return Withdraw
}

// narrowRole adds the step after which a role allows only what both it and wanted allow. It also returns
// the role after that step.
func (p *hostPlanner) narrowRole(role *pkirole.Role, wanted fleet.Certificate) (*Step, *pkirole.Role) {
	step := p.addStep(p.withdrawalPhase(role), "restrict the PKI role "+role.Path())
	patch := narrowingPatch(role, wanted)
	if len(patch) == 0 {
		return step, role
	}
	after := patched(role, patch)
	step.Requests = []openbao.Change{openbao.Patch(role.Path(), patch)}
	announceOverwrite(step, role, patch)
	step.Effects = describeLostNames(role, slices.DeleteFunc(lists.Subtract(role.Names(), after.Names()...), after.AllowsName))
	if patch["max_ttl"] != nil {
		step.Effects = append(step.Effects, fmt.Sprintf("the PKI role %s signs for at most %s", role.Path(), fleet.FormatLifetime(wanted.TTL)))
	}
	for _, field := range slices.Sorted(maps.Keys(patch)) {
		if !isNameField(field) && !isLifetimeField(field) {
			step.Effects = append(step.Effects, fmt.Sprintf("the PKI role %s has %s = %v", role.Path(), field, patch[field]))
		}
	}
	return step, after
}

// announceOverwrite puts the values that a role of the site loses into the plan, which is their only copy.
func announceOverwrite(step *Step, role *pkirole.Role, patch openbao.Fields) {
	if role.IsFromOmen() {
		return
	}
	var lost []string
	for _, field := range slices.Sorted(maps.Keys(changedFields(role, patch))) {
		value, _ := json.Marshal(role.Fields[field]) // it was decoded from JSON
		lost = append(lost, field+"="+string(value))
	}
	if len(lost) > 0 {
		step.announce(aboutRecords, "overwrite these values of %s, which omen did not write: %s", role.Path(), strings.Join(lost, " "))
	}
}

// narrowingPatch returns every change from role to wanted, except for the gains. A field that omen starts to
// manage is therefore corrected early, unless it is listed here.
func narrowingPatch(role *pkirole.Role, wanted fleet.Certificate) openbao.Fields {
	isShortEnough := role.MaxTTL > 0 && role.MaxLifetime() <= wanted.TTL
	patch := changedFields(role, wanted.RoleFields())
	maps.DeleteFunc(patch, func(field string, value any) bool {
		switch field {
		case "server_flag", "client_flag", "allow_wildcard_certificates":
			return value == true
		case "allow_bare_domains": // the kept names need it once the broad settings are off
			return len(role.BroadGrants()) == 0
		}
		if isLifetimeField(field) {
			return isShortEnough
		}
		return isNameField(field)
	})
	// The host keeps a wanted name even if only a broad setting has allowed it so far.
	kept := lists.Filter(role.Names(), func(name string) bool { return slices.Contains(wanted.Names, name) })
	kept = lists.Union(kept, lists.Filter(wanted.Names, role.AllowsName)...)
	if names := fleet.NameFields(kept); len(changedFields(role, names)) > 0 {
		maps.Copy(patch, names)
	}
	return patch
}

func isNameField(field string) bool { return fleet.NameFields(nil)[field] != nil }

func isLifetimeField(field string) bool {
	return field == "ttl" || field == "max_ttl" || field == pkirole.TTLMarker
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
