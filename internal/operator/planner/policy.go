// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// joiningMarker is the first line of a host's policy while the host's join is incomplete. "omen
// apply" adds it when it starts the join, and removes it once the host serves its certificates. A
// login does not show that the join is complete, because the join may fail afterwards. OpenBao
// stores this text, so it must not be reworded.
const joiningMarker = "# omen apply has this host join, and has not seen it serve yet\n"

// planPolicy updates the host's policy so that it grants keptRoles and no other managed PKI role. A
// renamed host keeps the rules that operators added to its policy.
func (c *comparison) planPolicy(d *HostDiff, h *fleet.Host, keptRoles []string) {
	stored := c.observed.Policies[h.Name]
	marker := ""
	unordered := strings.Replace(stored, orderMarker, "", 1)
	before, marked := strings.CutPrefix(unordered, joiningMarker)
	if marked || d.RunsJoin && (d.firstJoin || d.Rejoin) {
		marker = joiningMarker
	}
	withoutReports, after, err := c.renderPolicy(d, h, slices.Concat(keptRoles, d.replacedRoles))
	write := func(text string) openbao.Change { return policyChange(h.Name, d.withOrderMarker(text)) }
	switch {
	case err != nil:
		c.Add(h.LineOf(""), "rewrite it in HCL, or delete it", "cannot extend policy %s: %v", attest.HostPolicy(h.Name), err)
	case marker+after == unordered:
		if lacksMarker := unordered == stored && d.withOrderMarker(stored) != stored; lacksMarker && len(d.Changes) > 0 {
			d.addChange(write(stored))
		} else if lacksMarker {
			c.diff.OrderMarkerChanges[h.Name] = write(stored)
		}
	case after == "":
		d.addChange(policyChange(h.Name, ""))
	case marker+withoutReports == unordered && d.SSH == "" && !c.stopsPolling(h):
		c.diff.ReportRuleChanges[h.Name] = write(marker + after)
	default:
		d.addChange(write(marker + after))
	}
	if d.RunsJoin {
		d.AfterJoin = write(after)
		c.planRetirements(d, h, after)
	}
	if withoutReports != before && after != before && d.PreviousName == "" && len(d.AddedNames) == 0 && len(d.RemovedNames) == 0 && lists.SameSet(d.oldGrants, d.newGrants) {
		d.addDetail("correct the policy %s", attest.HostPolicy(h.Name))
	}
}

// renderPolicy returns two versions of the host's new policy. The first, withoutReports, updates
// only the rules for PKI roles and grants. The second, complete, also updates the rules for sending
// reports.
func (c *comparison) renderPolicy(d *HostDiff, h *fleet.Host, keptRoles []string) (withoutReports, complete string, err error) {
	desired := pkiRoleRules(keptRoles...) + c.grantRules(h.Name, d.newGrants...)
	grantRules, _ := openbao.ParseRules(c.grantRules(cmp.Or(d.PreviousName, h.Name), d.oldGrants...) + c.grantRules(h.Name, d.newGrants...)) // generated rules always parse
	withoutReports, err = replaceManagedRules(c.basePolicy(d), desired, func(r openbao.Rule) bool {
		path := strings.Replace(r.Path, "/sign/", "/roles/", 1)
		_, managed := c.managedCertificate(path)
		return managed && (roleOwner(path) == h.Name || roleOwner(path) == d.PreviousName) || slices.ContainsFunc(grantRules, r.Equal)
	})
	if err != nil {
		return "", "", err
	}
	withoutReports = c.planEarlierMounts(d, h, withoutReports)
	path := report.Path(c.observed.AuthPath, h.Name)
	reportRule := ""
	// A host that loses its last service still has to report that its files are gone.
	isReporting := c.observed.Hosts[h.Name].Report != nil && strings.Contains(withoutReports, path)
	if desired != "" || h.Trust == fleet.On || h.PushAgent || isReporting {
		reportRule = formatRule(path, "update")
	}
	reportPaths := []string{path, report.Path(c.observed.AuthPath, d.PreviousName), keylimestate.Path(c.observed.AuthPath)}
	complete, err = replaceManagedRules(withoutReports, reportRule+c.controllerRule(h), func(r openbao.Rule) bool { return slices.Contains(reportPaths, r.Path) })
	c.warnAboutOtherRules(d, c.withoutEarlierMounts(h, complete), desired+reportRule+c.controllerRule(h))
	return withoutReports, complete, err
}

// warnAboutOtherRules notes the permissions that an operator has added to a host's policy.
func (c *comparison) warnAboutOtherRules(d *HostDiff, policy, managed string) {
	if policy == managed {
		return
	}
	rules, _ := openbao.ParseRules(policy) // planPolicy reports an invalid policy
	managedRules, _ := openbao.ParseRules(managed)
	var paths []string
	for _, r := range rules {
		if !slices.ContainsFunc(managedRules, r.Equal) && !slices.Contains(r.Capabilities, "deny") {
			paths = lists.Union(paths, r.Path)
		}
	}
	if len(paths) > 0 {
		c.warnAboutAccess(d, "has rules in its policy that are not from the file, and that stay unchanged: %s", strings.Join(paths, ", "))
	}
}

// basePolicy returns the existing policy text from which the host's new policy is derived. For a
// new or renamed host, it ignores a policy that already exists under the new name, because an
// earlier host left that policy behind.
func (c *comparison) basePolicy(d *HostDiff) string {
	name := d.Host
	if d.New || d.PreviousName != "" {
		name = d.PreviousName
	}
	return strings.Replace(strings.TrimPrefix(c.observed.Policies[name], joiningMarker), orderMarker, "", 1)
}

// pkiRoleRules returns the policy rules that allow a host to request certificates from the given
// PKI roles and to read the roles' allowed names.
func pkiRoleRules(rolePaths ...string) (text string) {
	for _, path := range rolePaths {
		text += fmt.Sprintf(signRuleFormat, strings.Replace(path, "/roles/", "/sign/", 1)) + formatRule(path, "read")
	}
	return text
}

const signRuleFormat = `path "%s" {
  capabilities        = ["update"]
  required_parameters = ["csr"]
  allowed_parameters  = { "csr" = [], "ttl" = [], "format" = [] }
}
`

func formatRule(path, capability string) string {
	return fmt.Sprintf("path %q {\n  capabilities = [%q]\n}\n", path, capability)
}

// replaceManagedRules replaces the managed rules in the policy text with the desired rules, and
// preserves all other text. If the managed rules differ only in formatting, it returns text
// unchanged.
func replaceManagedRules(text, desired string, isManaged func(openbao.Rule) bool) (string, error) {
	if strings.HasPrefix(strings.TrimSpace(text), "{") {
		return "", errors.New("it is written in JSON")
	}
	existing, err := openbao.ParseRules(text)
	existing = lists.Filter(existing, isManaged)
	if len(existing) == strings.Count(desired, "path \"") && hasRules(existing, desired) {
		return text, err
	}
	for _, rule := range slices.Backward(existing) {
		text = text[:rule.Start] + text[rule.End:]
	}
	text = strings.TrimSpace(text)
	if text != "" {
		text += "\n"
	}
	return text + desired, err
}

// hasRules reports whether policy contains every rule in text, regardless of formatting.
func hasRules(policy openbao.Rules, text string) bool {
	desired, err := openbao.ParseRules(text)
	return err == nil && !slices.ContainsFunc(desired, func(r openbao.Rule) bool { return !slices.ContainsFunc(policy, r.Equal) })
}

// GrantsRole reports whether policy has the rules that omen writes for a PKI role.
func GrantsRole(policy openbao.Rules, rolePath string) bool {
	return hasRules(policy, pkiRoleRules(rolePath))
}
