// SPDX-License-Identifier: Apache-2.0

package pkirole

import "time"

// DefaultTTL is the certificate lifetime that omen-agent requests unless agent.toml or fleet.toml
// overrides it.
const DefaultTTL = 24 * time.Hour

// TTLMarker is the field of a PKI role that omen apply sets to true if fleet.toml has a ttl above
// [DefaultTTL]. omen-agent then requests the ttl of the role. In an unmarked role the ttl is only
// an upper limit, because manually created roles often allow months.
//
// PKI roles have no field for metadata. This field has no effect while allowed_uri_sans is empty,
// so a manually created role has no reason to use that combination.
const TTLMarker = "allowed_uri_sans_template"

// FleetTTL returns the certificate lifetime that fleet.toml has set for the role, or 0 if the role
// does not have the [TTLMarker].
func (r *Role) FleetTTL() time.Duration {
	if !r.URITemplate || len(r.URIs) > 0 {
		return 0
	}
	return time.Duration(r.TTL) * time.Second
}
