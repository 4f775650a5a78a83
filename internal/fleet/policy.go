// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/openbao"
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
	if roles != before && after != before && d.Was == "" && len(d.Gains) == 0 && len(d.Losses) == 0 && !d.regranted {
		d.other("policy %s is corrected", attest.HostPolicy(h.Name))
	}
}

// policyText returns a host's policy with the rules for its PKI roles and its rights, and the same with the rule
// for its report.
func (c *comparison) policyText(d *Difference, h *Host, keep []string) (roles, whole string, err error) {
	base := c.basePolicy(d)
	isOwn := func(host string) bool { return host == h.Name || host == d.Was }
	roles, err = policy(base, func(path string) bool {
		_, ours := c.certificate(path)
		return ours && isOwn(owner(path))
	}, keep)
	if err == nil {
		roles, err = withRights(roles, d.had, d.rights)
	}
	if err != nil {
		return "", "", err
	}
	path, wanted := report.Path(c.observed.AuthPath, h.Name), ""
	if len(keep)+len(d.rights)+len(h.extras()) > 0 {
		wanted = fmt.Sprintf("path %q {\n  capabilities = [\"update\"]\n}\n", path)
	}
	whole, err = withRules(roles, func(r openbao.Rule) bool { return r.Path == path || r.Path == report.Path(c.observed.AuthPath, d.Was) }, wanted)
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

// rules returns the part of a host's policy for one PKI role: to sign, and to read its names.
func rules(rolePath string) string {
	return fmt.Sprintf(`path "%s" {
  capabilities        = ["update"]
  required_parameters = ["csr"]
  allowed_parameters  = { "csr" = [], "ttl" = [], "format" = [] }
}
path "%s" {
  capabilities = ["read"]
}
`, strings.Replace(rolePath, "/roles/", "/sign/", 1), rolePath)
}

// policy returns a host's policy with the rules for the PKI roles to keep, and none for other
// roles of ours.
func policy(text string, ours func(rolePath string) bool, keep []string) (string, error) {
	var wanted strings.Builder
	for _, rolePath := range keep {
		wanted.WriteString(rules(rolePath))
	}
	return withRules(text, func(r openbao.Rule) bool { return ours(strings.Replace(r.Path, "/sign/", "/roles/", 1)) }, wanted.String())
}

// withRules replaces our rules by the wanted ones. All other text stays, and so do
// rules of ours that were only formatted.
func withRules(text string, ours func(openbao.Rule) bool, wanted string) (string, error) {
	if strings.HasPrefix(strings.TrimSpace(text), "{") {
		return "", errors.New("it is in JSON")
	}
	own, err := openbao.ParseRules(text)
	own = slices.DeleteFunc(own, func(r openbao.Rule) bool { return !ours(r) })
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
