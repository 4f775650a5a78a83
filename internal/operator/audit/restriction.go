// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// defaultPolicyPaths are the beginnings of the paths in OpenBao's own policy "default". They concern
// only the token itself.
var defaultPolicyPaths = []string{
	"auth/token/lookup-self", "auth/token/renew-self", "auth/token/revoke-self", "cubbyhole/", "identity/entity/id/{{identity.entity.id}}",
	"identity/entity/name/{{identity.entity.name}}", "identity/oidc/provider/+/authorize", "sys/capabilities-self", "sys/control-group/request",
	"sys/internal/ui/", "sys/leases/lookup", "sys/leases/renew", "sys/renew", "sys/tools/hash", "sys/wrapping/",
}

// checkRestrictedAccess finds permissions that a host with require_attestation would keep while it is
// restricted. The auth method replaces the policies of the login, but OpenBao adds those of the
// host's identity, and the policy "default".
func (a *auditor) checkRestrictedAccess() {
	if len(a.hosts) == 0 {
		return
	}
	attestations := keylimestatus.NewAttestations(a.bao.Keylime())
	cache := map[string][]string{}
	var roles []string
	needed := planner.UnattestedPolicy
	for i, h := range a.hosts {
		requirement := attestations.Requirement(h.Name)
		if requirement == nil {
			continue
		}
		roles = lists.Union(roles, requirement.Role)
		if attestations.Record(h.Name).WantsPrograms() {
			needed = planner.UnattestedPolicyWithList
		}
		if names := a.identityPolicies(a.entities[i], cache); len(names) > 0 {
			a.addFinding(KindRestriction, "remove the policies from the host's identity entity and its groups, and add the rules that it needs to its own policy",
				"%s keeps the policies %s while it is restricted, because they come from its identity", h.Name, strings.Join(names, ", "))
		}
	}
	if len(roles) == 0 {
		return
	}
	a.checkUnattestedPolicy(needed(a.bao.Fleet(), a.bao.Accessor))
	for _, role := range roles {
		a.checkDefaultPolicy(role)
	}
}

// unattestedRules returns the rules that "omen apply" may write to [keylimestate.UnattestedPolicy].
func (a *auditor) unattestedRules() openbao.Rules {
	rules, _ := openbao.ParseRules(planner.UnattestedPolicyWithList(a.bao.Fleet(), a.bao.Accessor)) // generated rules always parse
	return rules
}

// withoutUnattestedRules removes the rules of [auditor.unattestedRules]. Their templates give each
// host only its own name.
func (a *auditor) withoutUnattestedRules(rules openbao.Rules) openbao.Rules {
	wanted := a.unattestedRules()
	return slices.DeleteFunc(slices.Clone(rules), func(r openbao.Rule) bool { return slices.ContainsFunc(wanted, r.Equal) })
}

func (a *auditor) checkUnattestedPolicy(neededText string) {
	const name = keylimestate.UnattestedPolicy
	wanted := a.unattestedRules()
	if paths := extraPaths(a.policies[name], func(r openbao.Rule) bool { return slices.ContainsFunc(wanted, r.Equal) }); len(paths) > 0 {
		a.addFinding(KindRestriction, "restore the policy: omen apply", "the policy %s gives restricted hosts more than they need, through %s", name, strings.Join(paths, ", "))
	}
	needed, _ := openbao.ParseRules(neededText) // generated rules always parse
	if slices.ContainsFunc(needed, func(r openbao.Rule) bool { return !slices.ContainsFunc(a.policies[name], r.Equal) }) {
		a.addFinding(KindRestriction, "restore the policy: omen apply", "the policy %s lacks a rule that restricted hosts need to recover", name)
	}
}

func (a *auditor) checkDefaultPolicy(role string) {
	if !slices.Contains(a.bao.RolePolicies(role), "default") {
		return
	}
	paths := extraPaths(a.policies["default"], func(r openbao.Rule) bool {
		return slices.ContainsFunc(defaultPolicyPaths, func(prefix string) bool { return strings.HasPrefix(r.Path, prefix) })
	})
	if len(paths) > 0 {
		a.addFinding(KindRestriction, "hosts get that policy because "+a.bao.AuthPath+"/role/"+role+" lacks token_no_default_policy",
			"restricted hosts keep the policy default, which allows %s", strings.Join(paths, ", "))
	}
}

// extraPaths returns the paths of the rules that grant something, and that are not expected.
func extraPaths(rules openbao.Rules, isExpected func(openbao.Rule) bool) (paths []string) {
	for _, r := range rules {
		if !isExpected(r) && !slices.Contains(r.Capabilities, "deny") {
			paths = lists.Union(paths, r.Path)
		}
	}
	return paths
}
