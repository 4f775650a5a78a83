// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"funlab.casa/omen/attest"
)

// Server is the target of an attack. Its methods are the two requests of the protocol. The message
// is normally JSON, but an attack may send anything. An error means that no response was received.
// A refusal is returned as a response, not as an error.
type Server interface {
	Challenge(ctx context.Context, message []byte) (*Response, error)
	Login(ctx context.Context, message []byte) (*Response, error)
}

// Response is a server's response, in the format of OpenBao's HTTP API.
type Response struct {
	Status int             `json:"-"`
	Errors []string        `json:"errors"`
	Data   json.RawMessage `json:"data"` // set in a challenge response
	Auth   json.RawMessage `json:"auth"` // set in a login response
}

// Challenge parses the response to a challenge request. It returns a *RefusedError if the server
// rejected the request.
func (r *Response) Challenge() (*attest.Challenge, error) {
	if r.Status != 200 || !isPresent(r.Data) {
		return nil, &RefusedError{Answer: r}
	}
	c := new(attest.Challenge)
	if err := json.Unmarshal(r.Data, c); err != nil {
		return nil, fmt.Errorf("read challenge: %w", err)
	}
	return c, c.Check()
}

// HasToken reports whether the response contains a token.
func (r *Response) HasToken() bool { return isPresent(r.Auth) }

// Rule returns the rule with which the server rejected the request, or "" if the response is not a
// well-formed refusal.
func (r *Response) Rule() attest.Rule {
	if len(r.Errors) != 1 {
		return ""
	}
	rule, hasPrefix := strings.CutPrefix(strings.TrimSuffix(r.Errors[0], attest.BannedSuffix), attest.RefusalPrefix)
	if !hasPrefix || !attest.Rule(rule).Known() {
		return ""
	}
	return attest.Rule(rule)
}

func isPresent(raw json.RawMessage) bool { return len(raw) > 0 && string(raw) != "null" }

// RefusedError indicates that the server responded, but not with the requested result.
type RefusedError struct{ Answer *Response }

// Error returns the HTTP status and the server's error messages.
func (e *RefusedError) Error() string {
	return fmt.Sprintf("HTTP %d %q", e.Answer.Status, e.Answer.Errors)
}

// Handler adapts a function to the [Server] interface. The path argument is "challenge" or "login".
type Handler func(ctx context.Context, path string, message []byte) (*Response, error)

// Challenge implements [Server].
func (h Handler) Challenge(ctx context.Context, message []byte) (*Response, error) {
	return h(ctx, "challenge", message)
}

// Login implements [Server].
func (h Handler) Login(ctx context.Context, message []byte) (*Response, error) {
	return h(ctx, "login", message)
}
