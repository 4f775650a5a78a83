// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// planEarlierRole narrows the host's role in one of the fleet's earlier CA mounts.
func (p *hostPlanner) planEarlierRole(path string) {
	if p.observed.UnreadableRoles[path] != nil && !p.losesEarlierMounts() {
		p.warnf("cannot read %s, which may still sign what %s has lost. To restrict that role, apply with a token that may read and patch it", path, p.host.Name)
	}
	role := p.observed.EarlierRoles[path]
	if role == nil {
		return
	}
	wanted, isListed := p.listedCertificate(role)
	if !p.narrowsEarlierRole(role, isListed) {
		return
	}
	unmoved := p.unmovedNames(role)
	if successor, isRenamed := p.successorOf(wanted.Certificate, unmoved); isRenamed && !isListed {
		wanted = successor
	}
	if p.keepsUnlistedNames() {
		wanted.Names = lists.Union(wanted.Names, unmoved...)
	}
	if step, after := p.narrowRole(role, wanted); step.HasWork() {
		step.announce(aboutAccess, "%s of an earlier CA to %s, for %s", step.Sentence, cmp.Or(strings.Join(after.Names(), ", "), "no name"), fleet.FormatLifetime(after.MaxLifetime()))
	}
}

func (p *hostPlanner) narrowsEarlierRole(role *pkirole.Role, isListed bool) bool {
	r := p.record.LastReport()
	switch {
	case p.losesNameToAnotherHost(role):
		return true
	case p.losesEarlierMounts(): // the host loses the whole role
		return false
	case !p.keepsUnlistedNames():
		return true
	case !isListed, r == nil:
		return false
	}
	return p.isNewMount(r, p.observed.MountOf(role.Program())) // the host still renews with this role
}

// losesEarlierMounts reports whether the host loses the rules for the fleet's earlier CA mounts without a
// join. A host keeps these rules until it has moved, because it renews with them if its join fails.
func (p *hostPlanner) losesEarlierMounts() bool { return p.options.Prune && p.hasMoved() }

// describeEarlierMounts announces the removal of the rules for earlier mounts, on the step that removes
// them. If the rules stay, it adds a warning instead.
func (p *hostPlanner) describeEarlierMounts(v visit, now, afterJoin *Step) {
	roles := strings.Join(p.earlierRoles, ", ")
	if roles == "" {
		return
	}
	switch {
	case !p.options.Prune:
		p.warnAboutAccess(`can still use an earlier CA through %s. To remove that, run "omen apply --prune"`, roles)
	case p.losesEarlierMounts():
		now.announce(aboutRecords, "remove the permission to use an earlier CA through %s", roles)
		now.Effects = append(now.Effects, "the policy has no rules for "+roles)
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
	return withoutRules(policy, pkiRoleRules(p.earlierRoles...))
}

// EarlierRolePaths returns the host's PKI roles outside the fleet's mounts for which its policy has exactly
// the rules that omen writes. The earlier join documents cannot identify those mounts, because operators
// delete them after a root was compromised.
func (o *Observed) EarlierRolePaths(h *fleet.Host) (paths []string) {
	policy := o.Policies[o.nameOf(h)]
	record, enrolled := o.RecordOf(h)
	if !enrolled || !o.mayNameOtherMount(policy) {
		return nil
	}
	rules, _ := openbao.ParseRules(policy) // an invalid policy has no managed rules
	for _, r := range rules {
		mount, role, _ := strings.Cut(r.Path, "/roles/")
		owner, name, _ := strings.Cut(role, ".")
		_, isCertificate := program.CertificateByName(name)
		isOwn := owner == h.Name || owner == h.PreviousName
		if !isCertificate || !isOwn || slices.Contains(o.Mounts(), mount) {
			continue
		}
		if mayBeConfiguredByHand(h, record, name) && !GrantsRole(rules, o.MountOf(name)+"/roles/"+role) {
			continue
		}
		if GrantsRole(rules, r.Path) {
			paths = lists.Union(paths, r.Path)
		}
	}
	return paths
}

// mayNameOtherMount spares a large fleet from parsing each policy once more.
func (o *Observed) mayNameOtherMount(policy string) bool {
	for _, mount := range o.Mounts() {
		policy = strings.ReplaceAll(policy, `"`+mount+"/roles/", "")
	}
	return strings.Contains(policy, "/roles/")
}

// mayBeConfiguredByHand reports whether the host has a custom certificate that the file does not list.
// An operator may have copied omen's rules to issue it from another mount. Only the host's report shows
// that, so it must not count for a certificate that omen manages in the fleet's current mount.
func mayBeConfiguredByHand(h *fleet.Host, record openbao.Host, certificate string) bool {
	_, isReported := record.LastReport().Find(certificate)
	isListed := slices.ContainsFunc(h.Certificates(), func(cert fleet.Certificate) bool { return cert.Name == certificate })
	return isReported && !program.IsBuiltIn(certificate) && !isListed
}
