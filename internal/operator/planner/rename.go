// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// RecordOf returns the record of h in OpenBao, under its current or its previous name.
func (o *Observed) RecordOf(h *fleet.Host) (record openbao.Host, enrolled bool) {
	record, enrolled = o.Hosts[o.nameOf(h)]
	return record, enrolled
}

// nameOf returns the previous name of h if only that name is enrolled, and its current name otherwise.
func (o *Observed) nameOf(h *fleet.Host) string {
	_, hasCurrent := o.Hosts[h.Name]
	if _, hasPrevious := o.Hosts[h.PreviousName]; hasPrevious && !hasCurrent {
		return h.PreviousName
	}
	return h.Name
}

// findByPreviousName returns the host in the file whose previous name is name, or nil if there is none. That
// host takes over the record and the permissions of the previous name.
func (c *comparison) findByPreviousName(name string) *fleet.Host {
	_, oldExists := c.observed.Hosts[name]
	h := c.byPreviousName[name]
	if h == nil {
		return nil
	}
	if _, newExists := c.observed.Hosts[h.Name]; oldExists && newExists { // both names are enrolled, so they are different hosts
		return nil
	}
	return h
}

// previousNames returns the names that the PKI role for cert allows under the host's previous name.
func (p *hostPlanner) previousNames(cert fleet.Certificate) []string {
	cert.Host = p.previousName
	if role := p.observed.Roles[p.observed.rolePath(cert)]; role != nil {
		return role.Names()
	}
	return nil
}

// planPreviousRoles narrows the PKI roles of the host's previous name, which it uses until it is renamed.
func (p *hostPlanner) planPreviousRoles(roles *rolePlan) {
	if p.findByPreviousName(p.host.PreviousName) == nil {
		return
	}
	for _, path := range slices.Sorted(slices.Values(p.managedRoles[p.host.PreviousName])) {
		role := p.observed.Roles[path]
		wanted, isListed := p.listedCertificate(role)
		if !role.IsFromOmen() {
			if !isListed || p.losesNameToAnotherHost(role) {
				roles.withdrawn = append(roles.withdrawn, role)
			}
			continue
		}
		if isListed || p.previousName == "" {
			p.narrowRole(role, wanted)
			continue
		}
		// If the profile is renamed too, the host needs its role under both host names.
		if successor, isRenamed := p.successorOf(wanted.Certificate, p.unmovedNames(role)); isRenamed {
			wanted.Names = lists.Filter(role.Names(), func(name string) bool { return slices.Contains(successor.Names, name) })
			wanted.TTL = successor.TTL
			copyPath := p.observed.rolePath(wanted)
			p.addStep(Grant, "create the PKI role for "+wanted.Name, openbao.Write(copyPath, wanted.RoleFields()))
			p.retireRole(roles, copyPath, wanted.Name, successor.Name)
			if p.isBeingAdded(successor) {
				roles.newSuccessors = lists.Union(roles.newSuccessors, successor.Name)
			}
		}
		withdrawal, _ := p.narrowRole(role, wanted)
		withdrawal.announceNames(aboutRemovedNames, wanted.Name, role.Names())
	}
}

// planRename renames the host record, from when on the host uses the PKI roles and the policy of its new
// name. It then deletes those of the previous name, including any that an interrupted run left behind.
func (p *hostPlanner) planRename() {
	from, to := p.host.PreviousName, p.host.Name
	switch {
	case from == "":
		return
	case p.findByPreviousName(from) == nil:
		p.warnf(`%s and %s both exist in OpenBao, so nothing is renamed. Remove the "was" key from the file, or run: %s`, to, from, termsafe.Command("omen", "remove", from))
		return
	case p.previousName != "":
		p.addStep(Grant, "rename from "+from, openbao.Write(p.observed.hostPath(from)+"/rename", openbao.Fields{"to": to}))
	}
	deletion := p.addStep(Grant, "delete the leftover PKI roles and policy of "+from)
	for _, path := range slices.Sorted(slices.Values(p.managedRoles[from])) {
		if p.observed.Roles[path].IsFromOmen() {
			deletion.Requests = append(deletion.Requests, openbao.Delete(path))
		}
	}
	if p.observed.Policies[from] != "" {
		deletion.Requests = append(deletion.Requests, policyChange(from, ""))
	}
	if p.previousName == "" && deletion.HasWork() {
		deletion.announce(aboutRecords, "%s", deletion.Sentence)
	}
	if unmanaged := p.unmanagedRoles(from); p.previousName != "" && len(unmanaged) > 0 {
		p.warnf("%s: these PKI roles were not created by omen and keep their old names: %s", to, strings.Join(unmanaged, ", "))
	}
}

// unmanagedRoles returns the sorted paths of the PKI roles that are named after host but were
// created by an operator.
func (c *comparison) unmanagedRoles(host string) (paths []string) {
	for path, role := range c.observed.Roles {
		isDeleted := role.IsFromOmen() && slices.Contains(c.managedRoles[host], path)
		if roleOwner(path) == host && !isDeleted {
			paths = append(paths, path)
		}
	}
	return slices.Sorted(slices.Values(paths))
}

// nameDuring returns the name under which the auth method knows the host in a phase.
func (p *hostPlanner) nameDuring(phase Phase) string {
	if phase.IsEarly() {
		return p.name
	}
	return p.host.Name
}
