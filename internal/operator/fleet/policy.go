// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// joining stands above the policy of a host that omen apply has join, until it serves: a
// host that has logged in once may have come no further.
const joining = "# omen apply has this host join, and has not seen it serve yet\n"

// policy lets the host use its PKI roles, and no others of ours. A renamed host keeps what
// operators have added to its policy.
func (c *comparison) policy(d *Difference, h *Host, keep []string) {
	stored, mark := c.observed.Policies[h.Name], ""
	before, marked := strings.CutPrefix(stored, joining)
	if marked || d.Joins && (d.first || d.Again) {
		mark = joining
	}
	roles, after, err := c.policyText(d, h, keep)
	write := func(text string) openbao.Change {
		return openbao.Write(openbao.PolicyPath(attest.HostPolicy(h.Name)), map[string]any{"policy": text})
	}
	switch {
	case err != nil:
		c.add(h.line(""), "rewrite it in HCL, or delete it", "cannot extend policy %s: %v", attest.HostPolicy(h.Name), err)
	case mark+after == stored:
	case after == "":
		d.change(openbao.Delete(write("").Path))
	case mark+roles == stored && d.SSH == "":
		c.diff.Rules[h.Name] = write(mark + after)
	default:
		d.change(write(mark + after))
	}
	if d.Joins {
		d.Joined = write(after)
	}
	if roles != before && after != before && d.Was == "" && len(d.Gains) == 0 && len(d.Losses) == 0 && SameSet(d.had, d.rights) {
		d.other("policy %s is corrected", attest.HostPolicy(h.Name))
	}
}

// policyText returns a host's policy with the rules for its PKI roles and its rights, and the same with the rules
// for its reports.
func (c *comparison) policyText(d *Difference, h *Host, keep []string) (roles, whole string, err error) {
	wanted := rules(keep...) + c.rightRules(h.Name, d.rights...)
	rights, _ := openbao.ParseRules(c.rightRules(cmp.Or(d.Was, h.Name), d.had...) + c.rightRules(h.Name, d.rights...)) // they were made here
	roles, err = withRules(c.basePolicy(d), wanted, func(r openbao.Rule) bool {
		path := strings.Replace(r.Path, "/sign/", "/roles/", 1)
		_, ours := c.certificate(path)
		return ours && (owner(path) == h.Name || owner(path) == d.Was) || slices.ContainsFunc(rights, r.Equal)
	})
	if err != nil {
		return "", "", err
	}
	path, reports := report.Path(c.observed.AuthPath, h.Name), ""
	if wanted != "" || h.Trust == On || h.Push {
		reports = rule(path, "update")
	}
	reportPaths := []string{path, report.Path(c.observed.AuthPath, d.Was), keylimestate.Path(c.observed.AuthPath)}
	whole, err = withRules(roles, reports+c.controllerRule(h), func(r openbao.Rule) bool { return slices.Contains(reportPaths, r.Path) })
	return roles, whole, err
}

// basePolicy returns the text that a host's policy is made from. What a new or renamed host has
// under its name is of a host that had the name before.
func (c *comparison) basePolicy(d *Difference) string {
	name := d.Host
	if d.New || d.Was != "" {
		name = d.Was
	}
	return strings.TrimPrefix(c.observed.Policies[name], joining)
}

// rules returns the part of a host's policy for its PKI roles: to sign, and to read their names.
func rules(rolePaths ...string) (text string) {
	for _, path := range rolePaths {
		text += fmt.Sprintf(signRule, strings.Replace(path, "/roles/", "/sign/", 1)) + rule(path, "read")
	}
	return text
}

const signRule = `path "%s" {
  capabilities        = ["update"]
  required_parameters = ["csr"]
  allowed_parameters  = { "csr" = [], "ttl" = [], "format" = [] }
}
`

func rule(path, capability string) string {
	return fmt.Sprintf("path %q {\n  capabilities = [%q]\n}\n", path, capability)
}

// withRules replaces our rules by the wanted ones. All other text stays, and so do
// rules of ours that were only formatted.
func withRules(text, wanted string, ours func(openbao.Rule) bool) (string, error) {
	if strings.HasPrefix(strings.TrimSpace(text), "{") {
		return "", errors.New("it is in JSON")
	}
	own, err := openbao.ParseRules(text)
	own = Where(own, ours)
	if len(own) == strings.Count(wanted, "path \"") && hasRules(own, wanted) {
		return text, err
	}
	for _, rule := range slices.Backward(own) {
		text = text[:rule.From] + text[rule.To:]
	}
	if text = strings.TrimSpace(text); text != "" {
		text += "\n"
	}
	return text + wanted, err
}

// hasRules reports whether a policy has these rules, however they are formatted.
func hasRules(policy openbao.Rules, text string) bool {
	wanted, err := openbao.ParseRules(text)
	return err == nil && !slices.ContainsFunc(wanted, func(r openbao.Rule) bool { return !slices.ContainsFunc(policy, r.Equal) })
}
