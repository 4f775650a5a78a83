// SPDX-License-Identifier: Apache-2.0

package config

import "time"

func validTTL(ttl time.Duration) bool { return ttl >= 5*time.Minute && ttl <= 90*24*time.Hour }

// TTLFromRole reports whether agent.toml omits ttl, so that the lifetime comes from fleet.toml
// through the PKI role. The TTL field holds the default in that case. The fleet's lifetime is
// therefore not part of the configuration, and changing it does not force a renewal.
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
