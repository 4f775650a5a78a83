// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"slices"
	"strings"

	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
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
func (c *comparison) currentGrants(d *HostDiff) []program.Extra {
	policy, _ := openbao.ParseRules(c.basePolicy(d)) // an invalid policy has no managed rules
	host := cmp.Or(d.PreviousName, d.Host)
	return lists.Filter(fleet.BuildExtras(SecretsInPolicy(policy, host), false, false, true), func(e program.Extra) bool { return hasRules(policy, c.grantRules(host, e)) })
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

// planGrants determines which grants the host has after the changes. The host keeps grants that the
// file does not list, unless shouldRemove returns true for them.
func (c *comparison) planGrants(d *HostDiff, h *fleet.Host) {
	d.oldGrants = c.currentGrants(d)
	d.newGrants = fleet.BuildExtras(h.Secrets, false, false, h.Quarantine == fleet.On)
	for _, e := range lists.Subtract(d.newGrants, d.oldGrants...) {
		d.addDetail("grant permission to %s", describeGrant(e))
	}
	for _, e := range lists.Subtract(d.oldGrants, d.newGrants...) {
		if c.shouldRemove(h, e) {
			d.addDetail("remove the permission to %s", describeGrant(e))
		} else {
			d.newGrants = append(d.newGrants, e)
			c.warnAboutAccess(d, `still has permission to %s. To remove it, run "omen apply --prune"`, describeGrant(e))
		}
	}
}

// shouldRemove reports whether to remove a setting that the host has but the file does not list.
// That is the case when pruning, or if the file sets "trust" or "quarantine" to false.
func (c *comparison) shouldRemove(h *fleet.Host, e program.Extra) bool {
	return c.options.Prune || isTrust(e) && h.Trust == fleet.Off || e.Kind == program.Quarantine && h.Quarantine == fleet.Off
}

func describeGrant(e program.Extra) string {
	if e.Kind == program.SecretPrefix {
		return "read the secret " + e.Name
	}
	return "quarantine hosts that fail Keylime attestation"
}
