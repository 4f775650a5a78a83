// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/openbao"
	"funlab.casa/omen/internal/program"
)

// A right is a part of a host's policy that a word of its join line needs.
type right struct {
	program.Extra
	rules string
}

// rightFor returns what a host of that name needs for a secret, or to quarantine.
func (c *comparison) rightFor(host string, e program.Extra) right {
	rule := func(path, capability string) string {
		return fmt.Sprintf("path %q {\n  capabilities = [%q]\n}\n", path, capability)
	}
	if e.Kind == program.Secret {
		return right{e, rule("kv/data/"+OwnSecret(host, e.Name), "read") + rule("kv/data/"+SharedSecret(e.Name), "read")}
	}
	return right{e, rule(quarantine.Path(c.observed.AuthPath), "update")}
}

// rightsOf returns the rights that omen has given a host. Other rules for these paths are an operator's.
func (c *comparison) rightsOf(d *Difference) (has []right) {
	policy, _ := openbao.ParseRules(c.basePolicy(d)) // one that is invalid has no rules of ours
	host := cmp.Or(d.Was, d.Host)
	for _, e := range extrasOf(SecretsIn(policy, host), false, false, true) {
		if r := c.rightFor(host, e); hasRules(policy, r.rules) {
			has = append(has, r)
		}
	}
	return has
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
	var before []program.Extra
	d.had = c.rightsOf(d)
	for _, r := range d.had {
		before = append(before, r.Extra)
	}
	after := slices.DeleteFunc(h.extras(), isTrust)
	for _, e := range Minus(before, after...) {
		if !c.takes(h, e) {
			after = append(after, e)
			c.remark("%s may still %s: omen apply --prune removes it", h.Name, allows(e))
		}
	}
	for _, e := range after {
		d.rights = append(d.rights, c.rightFor(h.Name, e))
	}
	d.regrant("may", Minus(after, before...))
	d.regrant("may no longer", Minus(before, after...))
}

// takes reports whether a host loses something that the file does not list.
func (c *comparison) takes(h *Host, e program.Extra) bool {
	return c.options.Prune || isTrust(e) && h.Trust == Off || e.Kind == program.Quarantine && h.Quarantine == Off
}

func (d *Difference) regrant(may string, extras []program.Extra) {
	for _, e := range extras {
		d.regranted = true
		d.other("%s %s", may, allows(e))
	}
}

func allows(e program.Extra) string {
	if e.Kind == program.Secret {
		return "read the secret " + e.Name
	}
	return "quarantine hosts that Keylime fails"
}

// withRights replaces the rules of the rights that a policy has by those of the wanted ones.
func withRights(text string, has, wants []right) (string, error) {
	if len(has)+len(wants) == 0 {
		return text, nil
	}
	var all, wanted strings.Builder
	for _, r := range slices.Concat(has, wants) {
		all.WriteString(r.rules)
	}
	for _, r := range wants {
		wanted.WriteString(r.rules)
	}
	ours, _ := openbao.ParseRules(all.String()) // they were made here
	return withRules(text, func(r openbao.Rule) bool { return slices.ContainsFunc(ours, r.Equal) }, wanted.String())
}
