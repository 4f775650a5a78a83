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

// A PackageScope selects what a read of a host's packages returns.
type PackageScope bool

// The possible values of [PackageScope].
const (
	AnswerOnly    PackageScope = false
	AnswerAndList PackageScope = true
)

// ReadOwnPackages reads the controller's answer to this host's list of packages. It uses only the session's node.
func (c *Client) ReadOwnPackages(ctx context.Context, s *Session, scope PackageScope) (*keylimestate.PackageStatus, error) {
	return c.readPackages(ctx, opReadOwnPackages, s, s.Host, scope)
}

func (c *Client) readPackages(ctx context.Context, op string, s *Session, host string, scope PackageScope) (*keylimestate.PackageStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timing.requestTimeout)
	defer cancel()
	call := c.newCall(op, s.Node)
	query := url.Values{"text": {strconv.FormatBool(scope == AnswerAndList)}}
	secret, err := call.query(ctx, keylimestate.PackagesPath(c.authPath, host), query, s.Token)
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
