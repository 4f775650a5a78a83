// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"net/url"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// Keylime reads the Keylime attestation records of all hosts. It returns nil if the plugin is too
// old to store them.
func (c *Client) Keylime() *keylimestate.Fleet {
	child := c.Child()
	fleet, err := keylimestate.ReadFleet(func(after string) (*keylimestate.Fleet, error) {
		page := decode[keylimestate.Fleet](child, keylimestate.Path(c.AuthPath), child.get("read", keylimestate.Path(c.AuthPath), url.Values{"after": {after}}).Data)
		return &page, child.Err()
	})
	if !isNotFound(err, msgUnsupportedPath) {
		c.Fail(err)
	}
	return fleet
}
