// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/quarantine"
	"funlab.casa/omen/internal/util/lists"
)

// grantRules returns the policy rules for the given grants. A grant allows the host either to read
// a secret or to quarantine other hosts.
func (c *comparison) grantRules(host string, grants ...program.Extra) (text string) {
	for _, e := range grants {
		if e.Kind == program.SecretPrefix {
			text += formatRule("kv/data/"+fleet.HostSecretPath(host, e.Name), "read") + formatRule("kv/data/"+fleet.SharedSecretPath(e.Name), "read")
		} else {
			text += formatRule(quarantine.Path(c.observed.AuthPath), "update")
		}
	}
	return text
}

// currentGrants returns the grants that omen has written to the host's policy. It ignores a rule
// that has the path of a grant but different content, because an operator wrote that rule.
func (p *hostPlanner) currentGrants() []program.Extra {
	policy, _ := openbao.ParseRules(p.basePolicy()) // an invalid policy has no managed rules
	possible := fleet.ExtraSettings{Secrets: SecretsInPolicy(policy, p.name), Quarantine: true}
	return lists.Filter(possible.Extras(), func(e program.Extra) bool { return hasRules(policy, p.grantRules(p.name, e)) })
}

// SecretsInPolicy returns the sorted names of the secrets below kv/data/hosts/HOST for which policy
// has a rule.
func SecretsInPolicy(policy openbao.Rules, host string) (names []string) {
	for _, rule := range policy {
		if name, ok := strings.CutPrefix(rule.Path, "kv/data/"+fleet.HostSecretPath(host, "")); ok && program.CheckSecretName(name) == nil {
			names = lists.Union(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// grantPlan holds a host's grants in its present policy, and after the plan.
type grantPlan struct{ before, after []program.Extra }

func (g grantPlan) gained() []program.Extra { return lists.Subtract(g.after, g.before...) }

func (g grantPlan) lost() []program.Extra { return lists.Subtract(g.before, g.after...) }

// decideGrants determines which grants the host has after the plan. The host keeps grants that the
// file does not list, unless shouldRemove returns true for them.
func (p *hostPlanner) decideGrants() grantPlan {
	wanted := fleet.ExtraSettings{Secrets: p.host.Secrets, Quarantine: p.host.Quarantine == fleet.On}
	grants := grantPlan{before: p.currentGrants(), after: wanted.Extras()}
	for _, e := range grants.lost() {
		if !p.shouldRemove(p.host, e) {
			grants.after = append(grants.after, e)
			p.warnAboutAccess(`still has permission to %s. To remove it, run "omen apply --prune"`, describeGrant(e))
		}
	}
	return p.postponeGainedGrants(grants)
}

// shouldRemove reports whether to remove a setting that the host has but the file does not list.
func (c *comparison) shouldRemove(h *fleet.Host, e program.Extra) bool {
	switch {
	case c.options.Prune:
		return true
	case isTrust(e):
		return h.Trust == fleet.Off
	case e.Kind == program.Quarantine:
		return h.Quarantine == fleet.Off
	}
	return false
}

func describeGrant(e program.Extra) string {
	if e.Kind == program.SecretPrefix {
		return "read the secret " + e.Name
	}
	return "quarantine hosts that fail Keylime attestation"
}
