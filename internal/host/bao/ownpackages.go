// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"strconv"

	"funlab.casa/omen/internal/shared/keylimestate"
)

const (
	opReadOwnPackages  = "read this host's list of packages"
	opWriteOwnPackages = "send the list of packages"
)

// ReadOwnPackages reads the controller's answer to this host's list of packages, and with withText also that
// list. It uses only the session's node.
func (c *Client) ReadOwnPackages(ctx context.Context, s *Session, withText bool) (*keylimestate.PackageStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timing.requestTimeout)
	defer cancel()
	call := c.newCall(opReadOwnPackages, s.Node)
	secret, err := call.query(ctx, keylimestate.PackagesPath(c.authPath, s.Host), url.Values{"text": {strconv.FormatBool(withText)}}, s.Token)
	status := new(keylimestate.PackageStatus)
	if failure := call.decodeResponse(ctx, secret, err, decodeInto(status)); failure != nil {
		return nil, s.markIfExpired(failure)
	}
	return status, nil
}

// WriteOwnPackages replaces this host's list of packages. It uses only the session's node.
func (c *Client) WriteOwnPackages(ctx context.Context, s *Session, text string) (*keylimestate.PackageStatus, error) {
	body, err := json.Marshal(map[string]string{"list": text})
	if err != nil {
		return nil, fmt.Errorf("encode the list of packages: %w", err)
	}
	status := new(keylimestate.PackageStatus)
	call := c.newCall(opWriteOwnPackages, s.Node)
	if failure := call.writeWithoutFailover(ctx, keylimestate.PackagesPath(c.authPath, s.Host), body, s.Token, decodeInto(status)); failure != nil {
		return nil, s.markIfExpired(failure)
	}
	return status, nil
}
