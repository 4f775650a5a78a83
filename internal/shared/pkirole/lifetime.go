// SPDX-License-Identifier: Apache-2.0

package pkirole

import "time"

// DefaultTTL is the lifetime that omen-agent requests unless agent.toml or fleet.toml sets another.
const DefaultTTL = 24 * time.Hour

// TTLMarker is the field of a PKI role that omen apply sets to true if fleet.toml has a ttl above
// [DefaultTTL]. omen-agent then requests the ttl of the role. In an unmarked role the ttl is only a
// limit, because hand-made roles often allow months.
//
// PKI roles have no field for metadata. This field allows nothing while allowed_uri_sans is empty,
// so a hand-made role has no reason to use that combination.
const TTLMarker = "allowed_uri_sans_template"

// FleetTTL returns the lifetime that fleet.toml asks hosts to request, or 0 if the role does not
// have the [TTLMarker].
func (r *Role) FleetTTL() time.Duration {
	if !r.URITemplate || len(r.URIs) > 0 {
		return 0
	}
	return time.Duration(r.TTL) * time.Second
}
