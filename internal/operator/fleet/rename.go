// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// recordOf returns the record of a host: under its name, or still under the one that it had.
func (c *comparison) recordOf(h *Host) (record openbao.Host, enrolled bool) {
	if record, enrolled = c.observed.Hosts[h.Name]; !enrolled {
		record, enrolled = c.observed.Hosts[h.Was]
	}
	return record, enrolled
}

// heir returns the host of the file that takes over an earlier name's record and permissions, or nil.
func (c *comparison) heir(name string) *Host {
	_, old := c.observed.Hosts[name]
	h := c.renamed[name]
	if h == nil {
		return nil
	}
	if _, current := c.observed.Hosts[h.Name]; old && current { // two machines
		return nil
	}
	return h
}

// earlierNames returns the names that a host has for a certificate under its old name.
func (c *comparison) earlierNames(d *Difference, cert Certificate) []string {
	cert.Host = d.Was
	if role := c.observed.Roles[c.observed.rolePath(cert)]; role != nil {
		return role.Names()
	}
	return nil
}

// renameHost gives the record its new name once the roles and the policy of that name exist. Then it
// deletes those of the old name, also if an earlier run has stopped in between.
func (c *comparison) renameHost(d *Difference, h *Host) {
	switch {
	case h.Was == "":
		return
	case c.heir(h.Was) == nil:
		c.remark("%s and %s are both hosts, so nothing is renamed: remove was from the file, or run %s", h.Name, h.Was, termsafe.Command("omen", "remove", h.Was))
		return
	case d.Was != "":
		d.change(openbao.Write(c.observed.hostPath(h.Was)+"/rename", openbao.Fields{"to": h.Name}))
	}
	before := len(d.Changes)
	for _, path := range slices.Sorted(slices.Values(c.roles[h.Was])) {
		cert, _ := c.certificate(path)
		c.free(d, cert, c.observed.Roles[path])
		if d.Was != "" && d.names[cert.Name] == nil { // the file does not give it this program
			d.rename(cert.Name, c.observed.Roles[path].Names(), nil)
		}
		d.change(openbao.Delete(path))
	}
	if c.observed.Policies[h.Was] != "" {
		d.change(openbao.Delete(openbao.PolicyPath(attest.HostPolicy(h.Was))))
	}
	if d.Was == "" && len(d.Changes) > before {
		d.other("what is left of %s is deleted", h.Was)
	}
	if kept := c.foreignRoles(h.Was); d.Was != "" && len(kept) > 0 {
		c.remark("%s: not made by omen, and not renamed: %s", h.Name, strings.Join(kept, ", "))
	}
}

// foreignRoles returns the PKI roles that are named after a host, and that operators have made.
func (c *comparison) foreignRoles(host string) (paths []string) {
	for path := range c.observed.Roles {
		if owner(path) == host && !slices.Contains(c.roles[host], path) {
			paths = append(paths, path)
		}
	}
	return slices.Sorted(slices.Values(paths))
}
