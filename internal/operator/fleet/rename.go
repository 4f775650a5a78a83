// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// hostRecord returns the record of a host: under its name, or still under the one that it had.
func (c *comparison) hostRecord(h *Host) (record openbao.Host, enrolled bool) {
	if record, enrolled = c.observed.Hosts[h.Name]; !enrolled {
		record, enrolled = c.observed.Hosts[h.Was]
	}
	return record, enrolled
}

// renamedTo returns the host of the file that takes over an earlier name's record and permissions, or nil.
func (c *comparison) renamedTo(name string) *Host {
	_, oldExists := c.observed.Hosts[name]
	h := c.byPreviousName[name]
	if h == nil {
		return nil
	}
	if _, newExists := c.observed.Hosts[h.Name]; oldExists && newExists { // two machines
		return nil
	}
	return h
}

// previousNames returns the names that a host has for a certificate under its old name.
func (c *comparison) previousNames(d *Difference, cert Certificate) []string {
	cert.Host = d.Was
	if role := c.observed.Roles[c.observed.rolePath(cert)]; role != nil {
		return role.Names()
	}
	return nil
}

// planRename gives the record its new name once the roles and the policy of that name exist. Then it
// deletes those of the old name, also if an earlier run has stopped in between.
func (c *comparison) planRename(d *Difference, h *Host) {
	switch {
	case h.Was == "":
		return
	case c.renamedTo(h.Was) == nil:
		c.warnf("%s and %s are both hosts, so nothing is renamed: remove was from the file, or run %s", h.Name, h.Was, termsafe.Command("omen", "remove", h.Was))
		return
	case d.Was != "":
		d.addChange(openbao.Write(c.observed.hostPath(h.Was)+"/rename", openbao.Fields{"to": h.Name}))
	}
	changeCount := len(d.Changes)
	for _, path := range slices.Sorted(slices.Values(c.managedRoles[h.Was])) {
		cert, _ := c.managedCertificate(path)
		c.releaseNames(d, cert, c.observed.Roles[path])
		if d.Was != "" && d.certificateNames[cert.Name] == nil { // the file does not give it this program
			d.recordNameChanges(cert.Name, c.observed.Roles[path].Names(), nil)
		}
		d.addChange(openbao.Delete(path))
	}
	if c.observed.Policies[h.Was] != "" {
		d.addChange(openbao.Delete(openbao.PolicyPath(attest.HostPolicy(h.Was))))
	}
	if d.Was == "" && len(d.Changes) > changeCount {
		d.addDetail("what is left of %s is deleted", h.Was)
	}
	if unmanaged := c.unmanagedRoles(h.Was); d.Was != "" && len(unmanaged) > 0 {
		c.warnf("%s: not made by omen, and not renamed: %s", h.Name, strings.Join(unmanaged, ", "))
	}
}

// unmanagedRoles returns the PKI roles that are named after a host, and that operators have made.
func (c *comparison) unmanagedRoles(host string) (paths []string) {
	for path := range c.observed.Roles {
		if roleOwner(path) == host && !slices.Contains(c.managedRoles[host], path) {
			paths = append(paths, path)
		}
	}
	return slices.Sorted(slices.Values(paths))
}
