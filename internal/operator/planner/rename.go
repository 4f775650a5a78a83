// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// RecordOf returns the record of h in OpenBao. It looks up the current name first, and then the
// previous name.
func (o *Observed) RecordOf(h *fleet.Host) (record openbao.Host, enrolled bool) {
	record, enrolled = o.Hosts[h.Name]
	if !enrolled {
		record, enrolled = o.Hosts[h.PreviousName]
	}
	return record, enrolled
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
func (c *comparison) previousNames(d *HostDiff, cert fleet.Certificate) []string {
	cert.Host = d.PreviousName
	if role := c.observed.Roles[c.observed.rolePath(cert)]; role != nil {
		return role.Names()
	}
	return nil
}

// planRename renames the host record, and must run after the PKI roles and the policy for the new
// name are planned. It then deletes the roles and the policy of the previous name, including any
// that an interrupted run left behind.
func (c *comparison) planRename(d *HostDiff, h *fleet.Host) {
	switch {
	case h.PreviousName == "":
		return
	case c.findByPreviousName(h.PreviousName) == nil:
		c.warnf(`%s and %s both exist in OpenBao, so nothing is renamed. Remove the "was" key from the file, or run: %s`, h.Name, h.PreviousName, termsafe.Command("omen", "remove", h.PreviousName))
		return
	case d.PreviousName != "":
		d.addChange(openbao.Write(c.observed.hostPath(h.PreviousName)+"/rename", openbao.Fields{"to": h.Name}))
	}
	changeCount := len(d.Changes)
	for _, path := range slices.Sorted(slices.Values(c.managedRoles[h.PreviousName])) {
		cert, _ := c.managedCertificate(path)
		allowed, _ := c.releaseNames(d, cert, c.observed.Roles[path])
		d.withdrawNames(c.observed.Roles[path], allowed, d.certificateNames[cert.Name])
		if d.PreviousName != "" && d.certificateNames[cert.Name] == nil { // the file no longer lists this program
			d.recordNameChanges(cert.Name, c.observed.Roles[path].Names(), nil)
		}
		d.addChange(openbao.Delete(path))
	}
	if c.observed.Policies[h.PreviousName] != "" {
		d.addChange(openbao.Delete(openbao.PolicyPath(attest.HostPolicy(h.PreviousName))))
	}
	if d.PreviousName == "" && len(d.Changes) > changeCount {
		d.addDetail("delete the leftover PKI roles and policy of %s", h.PreviousName)
	}
	if unmanaged := c.unmanagedRoles(h.PreviousName); d.PreviousName != "" && len(unmanaged) > 0 {
		c.warnf("%s: these PKI roles were not created by omen and keep their old names: %s", h.Name, strings.Join(unmanaged, ", "))
	}
}

// unmanagedRoles returns the sorted paths of the PKI roles that are named after host but were
// created by an operator.
func (c *comparison) unmanagedRoles(host string) (paths []string) {
	for path := range c.observed.Roles {
		if roleOwner(path) == host && !slices.Contains(c.managedRoles[host], path) {
			paths = append(paths, path)
		}
	}
	return slices.Sorted(slices.Values(paths))
}
