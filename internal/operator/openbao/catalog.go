// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"net/url"
	"strings"

	"github.com/openbao/openbao/api/v2"
)

// CatalogPath is the path prefix of auth plugins in the plugin catalog, which is in the root
// namespace.
const CatalogPath = "sys/plugins/catalog/auth/"

// LatestVersion is the plugin_version with which a mount loads the newest registered version, since
// OpenBao 2.7. The catalog does not accept it as a version.
const LatestVersion = "latest"

// CatalogEntry is one registered version of an auth plugin.
type CatalogEntry struct {
	Name, Version, SHA256 string

	Command     string // file name of the binary in the plugin directory
	Args        []string
	Declarative bool // the entry is declared in the servers' configuration
}

// CatalogEntry reads one version of an auth plugin. It returns nil if that version is not
// registered. The read fails if the node that serves it, which may be a standby, lacks the binary.
func (c *Client) CatalogEntry(name, version string) *CatalogEntry {
	response := c.WithNamespace("").get("read", CatalogPath+name, url.Values{"version": {version}})
	return decode[*CatalogEntry](c, CatalogPath+name, response.Data)
}

// IsBinaryMissing reports whether OpenBao rejected a catalog request because it cannot find the
// plugin binary.
func IsBinaryMissing(err error) bool {
	return err != nil && strings.Contains(err.Error(), "validating the command path")
}

// Deregister removes one version of an auth plugin from the catalog.
func (c *Client) Deregister(name, version string) {
	c.WithNamespace("").request(VerbDelete, CatalogPath+name, func(l *api.Logical) (*api.Secret, error) {
		return l.DeleteWithDataWithContext(c.ctx, CatalogPath+name, url.Values{"version": {version}})
	})
}
