// SPDX-License-Identifier: Apache-2.0

package config

import "time"

func validTTL(ttl time.Duration) bool { return ttl >= 5*time.Minute && ttl <= 90*24*time.Hour }

// TTLFromRole reports whether agent.toml leaves the lifetime to fleet.toml, which passes it on in the
// PKI role. The field TTL holds the default in that case, so the lifetime of the fleet is not part
// of the configuration, and a change of it does not force a renewal.
func (c *Certificate) TTLFromRole() bool { return c.ttlFromRole }

// WithFleetTTL returns the certificate with the lifetime from fleet.toml. It returns c itself if
// agent.toml sets a lifetime, or if ttl is zero or otherwise not valid in agent.toml.
func (c *Certificate) WithFleetTTL(ttl time.Duration) *Certificate {
	if !c.ttlFromRole || !validTTL(ttl) {
		return c
	}
	updated := *c
	updated.TTL.Duration = ttl
	return &updated
}
