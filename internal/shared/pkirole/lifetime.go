// SPDX-License-Identifier: Apache-2.0

package pkirole

import "time"

// DefaultTTL is the certificate lifetime that omen-agent requests unless agent.toml or fleet.toml
// overrides it.
const DefaultTTL = 24 * time.Hour

// TTLMarker names the PKI role field that marks the role's ttl as set by fleet.toml. "omen apply"
// sets the field to true if fleet.toml has a ttl above [DefaultTTL], and omen-agent then requests
// the role's ttl. Without the marker, the role's ttl is only an upper limit, because manually
// created roles often allow months.
//
// PKI roles have no field for metadata, so the marker reuses an unrelated field. That field has no
// effect while allowed_uri_sans is empty, so a manually created role is unlikely to be marked by
// accident.
const TTLMarker = "allowed_uri_sans_template"

// FleetTTL returns the certificate lifetime that fleet.toml has set for the role, or 0 if the role
// does not have the [TTLMarker].
func (r *Role) FleetTTL() time.Duration {
	if !r.URITemplate || len(r.URIs) > 0 {
		return 0
	}
	return time.Duration(r.TTL) * time.Second
}
