// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"fmt"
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

// KeylimeRecord reads the Keylime record of one host. It returns the zero record if there is none. A page
// that it cannot read stops the client.
func (c *Client) KeylimeRecord(host string) keylimestate.Record {
	// The plugin has no route for one record, but lists the records by name. A prefix sorts before the name,
	// so the pages from that prefix up to the name contain the record if it exists.
	prefix := host[:len(host)-1]
	path := keylimestate.Path(c.AuthPath)
	fleet, err := keylimestate.ReadFleet(func(after string) (*keylimestate.Fleet, error) {
		data := c.get("read", path, url.Values{"after": {max(after, prefix)}}).Data
		if err := c.Err(); err != nil {
			return nil, err
		}
		if len(data) == 0 {
			return nil, fmt.Errorf("read %s: OpenBao has returned no data", path)
		}
		page := decode[keylimestate.Fleet](c, path, data)
		if page.Next >= host {
			page.Next = ""
		}
		return &page, c.Err()
	})
	if err != nil {
		c.Fail(err)
		return keylimestate.Record{}
	}
	for _, h := range fleet.Hosts {
		if h.Name == host {
			return h.Record
		}
	}
	return keylimestate.Record{}
}
