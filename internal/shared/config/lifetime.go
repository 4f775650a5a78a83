// SPDX-License-Identifier: Apache-2.0

package config

import "time"

func validTTL(ttl time.Duration) bool { return ttl >= 5*time.Minute && ttl <= 90*24*time.Hour }

// TTLFromRole reports whether agent.toml omits ttl. In that case the lifetime comes from the PKI
// role, which is set from fleet.toml, and the TTL field holds only the default. Changing the
// lifetime in fleet.toml therefore does not change the configuration or force a renewal.
func (c *Certificate) TTLFromRole() bool { return c.ttlFromRole }

// WithFleetTTL returns a copy of the certificate with the lifetime from fleet.toml. It returns c
// itself if agent.toml sets a lifetime, or if ttl is outside the range that agent.toml allows
// (including zero).
func (c *Certificate) WithFleetTTL(ttl time.Duration) *Certificate {
	if !c.ttlFromRole || !validTTL(ttl) {
		return c
	}
	updated := *c
	updated.TTL.Duration = ttl
	return &updated
}
