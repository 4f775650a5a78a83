// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
)

// OpenTicket opens the wrapping token that holds a ticket of the auth method,
// beginning at the node first. It can be opened once: the caller keeps what comes
// out. A token that was made by another path is not opened. A failure is an
// [*Error]: Spent says that there is nothing to open any more, StartOver that
// no node could be asked; after the latter the token may be spent all the same,
// because its answer got lost.
func (c *Client) OpenTicket(ctx context.Context, wrappingToken Token, first Node) (attest.Ticket, error) {
	return c.unwrapTicket(ctx, wrappingToken, first, c.authPath+"/ticket")
}

func (c *Client) unwrapTicket(ctx context.Context, wrappingToken Token, first Node, wantPath string) (ticket attest.Ticket, err error) {
	node, failure := c.lookupWrappingToken(ctx, wrappingToken, first, wantPath)
	if failure != nil {
		return nil, failure
	}
	failure = c.newCall(opUnwrap, node).writeOnce(ctx, "sys/wrapping/unwrap", nil, wrappingToken, func(secret *api.Secret) error {
		text, _ := secret.Data["ticket"].(string)
		if ticket, err = base64.StdEncoding.Strict().DecodeString(text); err != nil || len(ticket) != attest.TicketSize {
			return errors.New("the wrapped response has no ticket")
		}
		return nil
	})
	if failure != nil {
		return nil, failure
	}
	return ticket, nil
}

// lookupWrappingToken finds a node that knows the wrapping token, and looks where it comes
// from. A node that is behind its peers does not know a token that was just made,
// so that each is asked before it is called spent.
func (c *Client) lookupWrappingToken(ctx context.Context, wrappingToken Token, first Node, wantPath string) (Node, *Error) {
	var bestErr *Error
	for _, node := range c.nodesStartingAt(first) {
		path, failure := c.newCall(opLookup, node).lookupCreationPath(ctx, wrappingToken)
		switch {
		case failure == nil && path != wantPath:
			return node, &Error{Op: opLookup, Address: node.Address, Kind: KindRejected,
				Message: fmt.Sprintf("the wrapping token was created by %q, not by %q", sanitize(path), wantPath)}
		case failure == nil:
			return node, nil
		case bestErr == nil || failure.Spent():
			bestErr = failure
		}
		if failure.Kind == KindCancelled {
			break
		}
	}
	return Node{}, bestErr
}

// lookupCreationPath asks what a wrapping token was made by, which does not spend it.
func (c *call) lookupCreationPath(ctx context.Context, wrappingToken Token) (string, *Error) {
	var data struct {
		Path string `json:"creation_path"`
	}
	failure := c.writeOnce(ctx, "sys/wrapping/lookup", nil, wrappingToken, decodeInto(&data))
	return data.Path, failure
}
