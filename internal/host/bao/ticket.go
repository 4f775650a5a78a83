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

// UnwrapTicket returns the enrolment ticket inside a response-wrapping token. It tries the given
// node before the others. A token can be unwrapped only once, so the caller must store the ticket.
// UnwrapTicket accepts only tokens that the auth method's ticket endpoint has created.
//
// All errors are of type [*Error]. [Error.WrappingTokenInvalid] means that the token can no longer
// be unwrapped. [Error.NeedsNewChallenge] means that no node was available. The token may have been
// consumed even then, because a response may have been lost.
func (c *Client) UnwrapTicket(ctx context.Context, wrappingToken Token, first Node) (attest.Ticket, error) {
	return c.unwrapTicket(ctx, wrappingToken, first, c.authPath+"/ticket")
}

func (c *Client) unwrapTicket(ctx context.Context, wrappingToken Token, first Node, wantPath string) (ticket attest.Ticket, err error) {
	node, failure := c.lookupWrappingToken(ctx, wrappingToken, first, wantPath)
	if failure != nil {
		return nil, failure
	}
	failure = c.newCall(opUnwrap, node).writeWithoutFailover(ctx, "sys/wrapping/unwrap", nil, wrappingToken, func(secret *api.Secret) error {
		text, _ := secret.Data["ticket"].(string)
		ticket, err = base64.StdEncoding.Strict().DecodeString(text)
		if err != nil || len(ticket) != attest.TicketSize {
			return errors.New("the wrapped response has no ticket")
		}
		return nil
	})
	if failure != nil {
		return nil, failure
	}
	return ticket, nil
}

// lookupWrappingToken returns a node that recognizes the wrapping token, and verifies that the
// token was created by wantPath. It tries all nodes before it reports the token as invalid, because
// a lagging node may not know a new token yet.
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
		case bestErr == nil || failure.WrappingTokenInvalid():
			bestErr = failure
		}
		if failure.Kind == KindCancelled {
			break
		}
	}
	return Node{}, bestErr
}

// lookupCreationPath returns the API path that created a wrapping token. The lookup does not
// consume the token.
func (c *call) lookupCreationPath(ctx context.Context, wrappingToken Token) (string, *Error) {
	var data struct {
		Path string `json:"creation_path"`
	}
	failure := c.writeWithoutFailover(ctx, "sys/wrapping/lookup", nil, wrappingToken, decodeInto(&data))
	return data.Path, failure
}
