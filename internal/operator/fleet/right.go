// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"slices"
	"strings"

	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
)

// grantRules returns the part of a host's policy that its secrets need, and its right to quarantine.
func (c *comparison) grantRules(host string, grants ...program.Extra) (text string) {
	for _, e := range grants {
		if e.Kind == program.Secret {
			text += formatRule("kv/data/"+OwnSecret(host, e.Name), "read") + formatRule("kv/data/"+SharedSecret(e.Name), "read")
		} else {
			text += formatRule(quarantine.Path(c.observed.AuthPath), "update")
		}
	}
	return text
}

// currentGrants returns the rights that omen has given a host. Other rules for these paths are an operator's.
func (c *comparison) currentGrants(d *Difference) []program.Extra {
	policy, _ := openbao.ParseRules(c.basePolicy(d)) // one that is invalid has no rules of ours
	host := cmp.Or(d.Was, d.Host)
	return Where(buildExtras(SecretsIn(policy, host), false, false, true), func(e program.Extra) bool { return hasRules(policy, c.grantRules(host, e)) })
}

// SecretsIn returns the sorted names of a host's own secrets that a policy has a rule for.
func SecretsIn(policy openbao.Rules, host string) (names []string) {
	for _, rule := range policy {
		if name, ok := strings.CutPrefix(rule.Path, "kv/data/"+OwnSecret(host, "")); ok && program.CheckSecret(name) == nil {
			names = Union(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// planGrants decides which rights a host has after the changes. It keeps unlisted ones unless they are pruned.
func (c *comparison) planGrants(d *Difference, h *Host) {
	d.oldGrants, d.newGrants = c.currentGrants(d), buildExtras(h.Secrets, false, false, h.Quarantine == On)
	for _, e := range Minus(d.newGrants, d.oldGrants...) {
		d.addDetail("may %s", describeGrant(e))
	}
	for _, e := range Minus(d.oldGrants, d.newGrants...) {
		if c.shouldRemove(h, e) {
			d.addDetail("may no longer %s", describeGrant(e))
		} else {
			d.newGrants = append(d.newGrants, e)
			c.warnf("%s may still %s: omen apply --prune removes it", h.Name, describeGrant(e))
		}
	}
}

// shouldRemove reports whether a host loses something that the file does not list.
func (c *comparison) shouldRemove(h *Host, e program.Extra) bool {
	return c.options.Prune || isTrust(e) && h.Trust == Off || e.Kind == program.Quarantine && h.Quarantine == Off
}

func describeGrant(e program.Extra) string {
	if e.Kind == program.Secret {
		return "read the secret " + e.Name
	}
	return "quarantine hosts that Keylime fails"
}
