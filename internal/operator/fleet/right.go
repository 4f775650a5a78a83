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

// rightRules returns the part of a host's policy that its secrets need, and its right to quarantine.
func (c *comparison) rightRules(host string, rights ...program.Extra) (text string) {
	for _, e := range rights {
		if e.Kind == program.Secret {
			text += rule("kv/data/"+OwnSecret(host, e.Name), "read") + rule("kv/data/"+SharedSecret(e.Name), "read")
		} else {
			text += rule(quarantine.Path(c.observed.AuthPath), "update")
		}
	}
	return text
}

// rightsOf returns the rights that omen has given a host. Other rules for these paths are an operator's.
func (c *comparison) rightsOf(d *Difference) []program.Extra {
	policy, _ := openbao.ParseRules(c.basePolicy(d)) // one that is invalid has no rules of ours
	host := cmp.Or(d.Was, d.Host)
	return Where(extrasOf(SecretsIn(policy, host), false, false, true), func(e program.Extra) bool { return hasRules(policy, c.rightRules(host, e)) })
}

// SecretsIn returns the sorted names of a host's own secrets that a policy has a rule for.
func SecretsIn(policy openbao.Rules, host string) (names []string) {
	for _, rule := range policy {
		if name, is := strings.CutPrefix(rule.Path, "kv/data/"+OwnSecret(host, "")); is && program.CheckSecret(name) == nil {
			names = Union(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// grant decides which rights a host has after the changes. It keeps unlisted ones unless they are pruned.
func (c *comparison) grant(d *Difference, h *Host) {
	d.had, d.rights = c.rightsOf(d), extrasOf(h.Secrets, false, false, h.Quarantine == On)
	for _, e := range Minus(d.rights, d.had...) {
		d.other("may %s", allows(e))
	}
	for _, e := range Minus(d.had, d.rights...) {
		if c.takes(h, e) {
			d.other("may no longer %s", allows(e))
		} else {
			d.rights = append(d.rights, e)
			c.remark("%s may still %s: omen apply --prune removes it", h.Name, allows(e))
		}
	}
}

// takes reports whether a host loses something that the file does not list.
func (c *comparison) takes(h *Host, e program.Extra) bool {
	return c.options.Prune || isTrust(e) && h.Trust == Off || e.Kind == program.Quarantine && h.Quarantine == Off
}

func allows(e program.Extra) string {
	if e.Kind == program.Secret {
		return "read the secret " + e.Name
	}
	return "quarantine hosts that Keylime fails"
}
