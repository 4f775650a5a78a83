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

// KeylimeRecord reads the Keylime record of one host. It returns the zero record if there is none.
func (c *Client) KeylimeRecord(host string) keylimestate.Record {
	// The plugin has no route for one record, so start a page right before the host's name.
	last := len(host) - 1
	after := host[:last] + string(host[last]-1) + "~"
	path := keylimestate.Path(c.AuthPath)
	page := decode[keylimestate.Fleet](c, path, c.get("read", path, url.Values{"after": {after}}).Data)
	if len(page.Hosts) == 0 || page.Hosts[0].Name != host {
		return keylimestate.Record{}
	}
	return page.Hosts[0].Record
}
