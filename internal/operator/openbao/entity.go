// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"slices"

	"funlab.casa/omen/attest"
)

// Entity is the OpenBao identity entity under which a host has logged in. Tokens issued for any of
// its aliases share this identity.
type Entity struct {
	ID, Name          string
	Disabled          bool
	Policies          []string
	GroupIDs          []string `json:"direct_group_ids"`
	InheritedGroupIDs []string `json:"inherited_group_ids"`
	OwnAliases        []Alias  `json:"aliases"` // aliases that belong to the host
	OtherAliases      []Alias  `json:"-"`       // aliases of other identities merged into this entity
}

// Alias is an entity alias. The name of a host's alias is its TPM ID.
type Alias struct {
	ID, Name  string
	MountPath string `json:"mount_path"`
	Accessor  string `json:"mount_accessor"`
}

// Path returns the path of the entity's record.
func (e *Entity) Path() string { return "identity/entity/id/" + e.ID }

// Path returns the path of the alias's record.
func (a Alias) Path() string { return "identity/entity-alias/id/" + a.ID }

// IsAliasOf reports whether an alias belongs to the given host.
func (c *Client) IsAliasOf(a Alias, h Host) bool {
	return a.Accessor == c.Accessor && slices.Contains(h.TPMIDs, attest.TPMID(a.Name))
}

// Entities reads the identity entities of a host. A host has no entity before its first login.
func (c *Client) Entities(h Host) (entities []*Entity) {
	for _, id := range h.TPMIDs {
		lookup := Write("identity/lookup/entity", Fields{"alias_name": id, "alias_mount_accessor": c.Accessor})
		e := decode[*Entity](c, lookup.Path, c.WithErrorPrefix("find the identity of "+string(id)).Apply(lookup))
		if e != nil && !slices.ContainsFunc(entities, func(other *Entity) bool { return other.ID == e.ID }) {
			e.OtherAliases = slices.DeleteFunc(slices.Clone(e.OwnAliases), func(a Alias) bool { return c.IsAliasOf(a, h) })
			e.OwnAliases = slices.DeleteFunc(e.OwnAliases, func(a Alias) bool { return !c.IsAliasOf(a, h) })
			entities = append(entities, e)
		}
	}
	return entities
}

// GroupPolicies reads the policies that an identity group grants to its members.
func (c *Client) GroupPolicies(id string) []string {
	return Get[struct{ Policies []string }](c, "identity/group/id/"+id).Policies
}
