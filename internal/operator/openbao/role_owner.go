// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/lists"
)

// RoleOwner says whose a PKI role is. A name that starts with a host's name does not decide that.
type RoleOwner int

// Values of [RoleOwner].
const (
	SiteRole     RoleOwner = iota // the host cannot use the role
	UnprovenRole                  // the host's permissions are unknown, and the role is named like a host's role
	GrantedRole                   // the host can use the role, but so may other clients
	OmenRole                      // the only kind that omen deletes
)

// OwnerOf decides whose a role is. It reads nothing for a role that omen wrote.
func (c *Client) OwnerOf(r *pkirole.Role) RoleOwner {
	if r.IsFromOmen() {
		return OmenRole
	}
	if attest.CheckHostName(r.Host()) != nil {
		return SiteRole
	}
	rules, isComplete := c.HostRules(r.Host())
	switch {
	case slices.ContainsFunc(rules, func(rule Rule) bool { return rule.grantsRole(r) }):
		return GrantedRole
	case strings.Contains(r.Program(), "."):
		return SiteRole
	case !isComplete, c.mayHaveLostGrant(r, rules):
		return UnprovenRole
	}
	return SiteRole
}

// mayHaveLostGrant reports whether a host seems to have the role's certificate, although its rules allow
// no certificate at all. An operator may have rewritten the policy to lock the host out.
func (c *Client) mayHaveLostGrant(r *pkirole.Role, rules Rules) bool {
	for _, prefix := range ConcatPaths(c.PKIMounts, "/sign/") {
		if slices.ContainsFunc(rules, func(rule Rule) bool { return rule.AllowsWrite() && strings.HasPrefix(rule.Path, prefix) }) {
			return false
		}
	}
	h := c.Child().Host(r.Host())
	if h.Report == nil {
		return true
	}
	_, isReported := h.Report.Find(r.Program())
	return isReported
}

// SplitRoles separates the roles that their hosts may be able to use from the site's roles.
func (c *Client) SplitRoles(roles []*pkirole.Role) (ofHosts, ofSite []*pkirole.Role) {
	for i, owner := range ParallelMap(roles, c.OwnerOf) {
		if owner == SiteRole {
			ofSite = append(ofSite, roles[i])
		} else {
			ofHosts = append(ofHosts, roles[i])
		}
	}
	return ofHosts, ofSite
}

// grantsRole ignores the other rules. One that denies the role may be newer than a certificate.
func (r *Rule) grantsRole(role *pkirole.Role) bool {
	issuer := "default"
	if rest, ok := strings.CutPrefix(r.Path, role.Mount+"/issuer/"); ok {
		issuer, _, _ = strings.Cut(rest, "/")
	}
	routes := ConcatPaths([]string{role.Mount, role.Mount + "/issuer/" + issuer}, "/sign/", "/issue/", "/sign-verbatim/")
	return r.AllowsWrite() && slices.ContainsFunc(ConcatPaths(routes, role.Name), r.matches)
}

// HostRules reads the rules that a host's token gets from its own policy, its login roles and its identity.
// isComplete is false if a part is unreadable, or if the host's own policy may have been deleted.
func (c *Client) HostRules(host string) (rules Rules, isComplete bool) {
	isComplete = true
	read := func(part func(*Client)) {
		child := c.Child()
		part(child)
		isComplete = isComplete && child.Err() == nil
	}
	read(func(c *Client) { rules = c.Policy(attest.HostPolicy(host)) })
	hasOwnPolicy := len(rules) > 0
	var names []string
	read(func(c *Client) { names = c.sharedPolicies(c.Host(host)) })
	for _, name := range names {
		read(func(c *Client) { rules = append(rules, c.Policy(name)...) })
	}
	return rules, isComplete && hasOwnPolicy
}

// sharedPolicies returns the names of a host's policies other than its own.
func (c *Client) sharedPolicies(h Host) (names []string) {
	for _, name := range h.Roles {
		role := c.LoginRole(name)
		names = lists.Union(names, role.Policies...)
		if !role.NoDefaultPolicy {
			names = lists.Union(names, "default")
		}
	}
	for _, e := range c.Entities(h) {
		names = lists.Union(names, e.Policies...)
		for _, id := range slices.Concat(e.GroupIDs, e.InheritedGroupIDs) {
			names = lists.Union(names, c.GroupPolicies(id)...)
		}
	}
	return names
}
