// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"net/url"

	"funlab.casa/omen/internal/shared/keylimestate"
)

const opReadPackageList = "read a host's list of packages"

// ReadPackageList returns the text of a host's package list, or "" if OpenBao has none. It uses only the
// session's node.
func (c *Client) ReadPackageList(ctx context.Context, s *Session, host string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timing.requestTimeout)
	defer cancel()
	call := c.newCall(opReadPackageList, s.Node)
	secret, err := call.query(ctx, keylimestate.PackagesPath(c.authPath, host), url.Values{"text": {"true"}}, s.Token)
	var status keylimestate.PackageStatus
	if failure := call.decodeResponse(ctx, secret, err, decodeInto(&status)); failure != nil {
		return "", s.markIfExpired(failure)
	}
	return status.List, nil
}
