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

// losesEarlierMounts reports whether the host loses the rules for the fleet's earlier CA mounts without a
// join. A host keeps these rules until it has moved, because it renews with them if its join fails.
func (p *hostPlanner) losesEarlierMounts() bool { return p.options.Prune && p.hasMoved() }

// describeEarlierMounts says which of two steps removes the rules for earlier mounts, or that they stay.
func (p *hostPlanner) describeEarlierMounts(v visit, now, afterJoin *Step) {
	roles := strings.Join(p.earlierRoles(), ", ")
	switch {
	case roles == "":
	case !p.options.Prune:
		p.warnAboutAccess(`can still use an earlier CA through %s. To remove that, run "omen apply --prune"`, roles)
	case p.losesEarlierMounts():
		now.announce(aboutRecords, "remove the permission to use an earlier CA through %s", roles)
	case v.joins:
		afterJoin.announce(aboutRecords, "after the join, remove the permission to use an earlier CA through %s", roles)
	default:
		p.warnAboutAccess(`can still use an earlier CA through %s. When it has joined again, run "omen apply --prune"`, roles)
	}
}

// hasMoved reports whether the host is known to use the fleet's current mount. A report from an
// unfinished join does not count, because that join may have been rolled back.
func (p *hostPlanner) hasMoved() bool {
	r := p.record.LastReport()
	switch {
	case r == nil, p.firstJoin:
		return false
	case r.Document == p.observed.Digest:
		return true
	}
	document := p.observed.Documents[r.Document]
	return document != nil && document.PKI.Path == p.observed.PKI.Path
}

// withoutEarlierMounts returns the policy without the rules that omen wrote for earlier CA mounts.
func (p *hostPlanner) withoutEarlierMounts(policy string) string {
	return withoutRules(policy, pkiRoleRules(p.earlierRoles()...))
}

// earlierRoles returns the host's PKI roles outside the fleet's mounts for which the policy has exactly
// the rules that omen writes. The earlier join documents cannot identify those mounts, because operators
// delete them after a root was compromised.
func (p *hostPlanner) earlierRoles() (paths []string) {
	rules, _ := openbao.ParseRules(p.basePolicy()) // an invalid policy has no managed rules
	for _, r := range rules {
		mount, role, _ := strings.Cut(r.Path, "/roles/")
		owner, name, _ := strings.Cut(role, ".")
		_, isCertificate := program.CertificateByName(name)
		switch {
		case !isCertificate:
		case owner != p.host.Name && owner != p.host.PreviousName:
		case slices.Contains(p.observed.Mounts(), mount):
		case p.mayBeConfiguredByHand(p.host, name):
		case GrantsRole(rules, r.Path):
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
