// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// planEarlierMounts describes what happens to the rules for the fleet's earlier CA mounts, and returns
// the policy to write before the host joins. A host keeps these rules until it has moved, because it
// renews with them if its join fails.
func (c *comparison) planEarlierMounts(d *HostDiff, h *fleet.Host, policy string) string {
	roles := strings.Join(c.earlierRoles(h, policy), ", ")
	switch {
	case roles == "":
	case !c.options.Prune:
		c.warnAboutAccess(d, `can still use an earlier CA through %s. To remove that, run "omen apply --prune"`, roles)
	case c.hasMoved(d, h):
		d.addDetail("remove the permission to use an earlier CA through %s", roles)
		return c.withoutEarlierMounts(h, policy)
	case d.RunsJoin:
		d.addDetail("after the join, remove the permission to use an earlier CA through %s", roles)
	default:
		c.warnAboutAccess(d, `can still use an earlier CA through %s. When it has joined again, run "omen apply --prune"`, roles)
	}
	return policy
}

// hasMoved reports whether the host is known to use the fleet's current mount. A report from an
// unfinished join does not count, because that join may have been rolled back.
func (c *comparison) hasMoved(d *HostDiff, h *fleet.Host) bool {
	record, _ := c.observed.RecordOf(h)
	if record.Report == nil || d.firstJoin {
		return false
	}
	document := c.observed.Documents[record.Report.Document]
	return record.Report.Document == c.observed.Digest || document != nil && document.PKI.Path == c.observed.PKI.Path
}

// withoutEarlierMounts returns the policy without the rules that omen wrote for earlier CA mounts.
func (c *comparison) withoutEarlierMounts(h *fleet.Host, policy string) string {
	roles := c.earlierRoles(h, policy)
	if len(roles) == 0 {
		return policy
	}
	earlier, _ := openbao.ParseRules(pkiRoleRules(roles...)) // generated rules always parse
	pruned, err := replaceManagedRules(policy, "", func(r openbao.Rule) bool { return slices.ContainsFunc(earlier, r.Equal) })
	if err != nil {
		return policy // planPolicy reports an invalid policy
	}
	return pruned
}

// earlierRoles returns the host's PKI roles outside the fleet's mounts for which the policy has exactly
// the rules that omen writes. The earlier join documents cannot identify those mounts, because operators
// delete them after a root was compromised.
func (c *comparison) earlierRoles(h *fleet.Host, policy string) (paths []string) {
	rules, _ := openbao.ParseRules(policy) // an invalid policy has no managed rules
	for _, r := range rules {
		mount, role, _ := strings.Cut(r.Path, "/roles/")
		owner, name, _ := strings.Cut(role, ".")
		_, isCertificate := program.CertificateByName(name)
		if !isCertificate || owner != h.Name && owner != h.PreviousName || slices.Contains(c.observed.Mounts(), mount) {
			continue
		}
		if GrantsRole(rules, r.Path) && !c.mayBeConfiguredByHand(h, name) {
			paths = lists.Union(paths, r.Path)
		}
	}
	return paths
}

// mayBeConfiguredByHand reports whether the host has a custom certificate that the file does not list.
// An operator may have copied omen's rules to issue it from another mount.
func (c *comparison) mayBeConfiguredByHand(h *fleet.Host, certificate string) bool {
	record, _ := c.observed.RecordOf(h)
	_, isReported := record.LastReport().Find(certificate)
	return isReported && !program.IsBuiltIn(certificate) && !c.listsCertificate(h.Name, certificate)
}
