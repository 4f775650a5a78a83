// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/wildcard"
)

// Covers reports whether the state was read for h.
func (o *Observed) Covers(h *fleet.Host) bool {
	return len(o.OnlyHosts) == 0 || slices.Contains(o.OnlyHosts, h.Name)
}

// GrantsNewClaim reports whether the file lets a covered host request a name that it cannot request yet,
// and that may overlap with another. [Compare] then needs the PKI roles of all hosts, to check that the name is free.
func (o *Observed) GrantsNewClaim(f *fleet.Fleet) bool {
	for _, h := range lists.Filter(f.Hosts, o.Covers) {
		for _, cert := range h.Certificates() {
			gained := lists.Subtract(fleet.Claims(cert.Usages(), cert.Names), o.heldClaims(cert)...)
			if slices.ContainsFunc(gained, func(claim fleet.Claim) bool {
				isCritical := cert.Keylime && !fleet.IsLoopback(claim.Name) // no wildcard may cover a Keylime server, even if its name is shared
				return !f.IsShared(claim.Name) || wildcard.Is(claim.Name) || isCritical
			}) {
				return true
			}
		}
	}
	return false
}

// heldClaims returns the claims that a host can already request through the PKI role for cert.
func (o *Observed) heldClaims(cert fleet.Certificate) []fleet.Claim {
	role := o.Roles[o.rolePath(cert)]
	policy, _ := openbao.ParseRules(o.Policies[cert.Host]) // an invalid policy grants nothing
	if !slices.Contains(o.Hosts[cert.Host].Roles, o.Role) {
		return nil // the host cannot log in
	}
	if role == nil || !role.AllowBareDomains || !GrantsRole(policy, role.Path()) {
		return nil
	}
	return fleet.Claims(role.Usages(), role.Names())
}

// findReleasingHosts records each host with a known PKI role that allows a name which the file gives to
// another host. That includes the hosts that the plan does not cover.
func (c *comparison) findReleasingHosts() {
	for _, h := range c.fleet.Hosts {
		p := c.newHostPlanner(h)
		for _, path := range slices.Concat(c.managedRoles[h.Name], c.managedRoles[h.PreviousName], p.earlierRoles) {
			role := cmp.Or(c.observed.Roles[path], c.observed.EarlierRoles[path])
			if role != nil && p.losesNameToAnotherHost(role) {
				c.diff.ReleasingHosts = lists.Union(c.diff.ReleasingHosts, h.Name)
			}
		}
	}
}
