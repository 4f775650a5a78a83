// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"net/url"

	"funlab.casa/omen/internal/attestation"
)

// Keylime reads what OpenBao stores about Keylime's attestation of hosts. It returns nil if the
// plugin is too old to store that.
func (c *Client) Keylime() *attestation.Fleet {
	try := c.Try()
	fleet, err := attestation.ReadFleet(func(after string) (*attestation.Fleet, error) {
		page := decode[attestation.Fleet](try, attestation.Path(c.Auth), try.get("read", attestation.Path(c.Auth), url.Values{"after": {after}}).Data)
		return &page, try.Err()
	})
	if !notFound(err, unsupportedPath) {
		c.Fail(err)
	}
	return fleet
}
