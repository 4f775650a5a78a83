// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/errhint"
)

// Client sends the requests of one command. It keeps its first error, as bufio.Scanner does:
// after that it sends nothing, and its readers return nothing. Check [Client.Err] before a
// result is shown. Several goroutines may use one client.
type Client struct {
	Address   string
	Namespace string // "" is the root

	// The mounts of the fleet, as [Open] finds them.
	Auth     string   // the auth method: auth/tpm
	Accessor string   // its name in identities
	Plugin   string   // the version that it runs
	PKI      []string // sorted
	mounts   []string // all that the token may see, with a final slash; each of them must respond

	source AddressSource // of Address; empty is BAO_ADDR

	api    *api.Client
	ctx    context.Context
	cancel context.CancelCauseFunc

	commandCtx context.Context // ends when the program is interrupted
	lease      *lease          // nil unless the client works under the fleet's lock
}

// Err returns the first error of the client, or the reason why its context ended. An interruption
// counts as a request without an answer.
func (c *Client) Err() error {
	err := context.Cause(c.ctx)
	if err != nil && errors.Is(context.Cause(c.commandCtx), err) {
		return requestError("ask", "OpenBao", err)
	}
	return err
}

// Fail stops the client, unless err is nil.
func (c *Client) Fail(err error) {
	if err != nil {
		c.cancel(err)
	}
}

// Failf stops the client with an error that has a hint.
func (c *Client) Failf(hint, format string, args ...any) {
	c.cancel(errhint.Errorf(hint, format, args...))
}

// Context returns a context that ends when the client stops.
func (c *Client) Context() context.Context { return c.ctx }

// With returns a client that has another context, and an error of its own.
func (c *Client) With(ctx context.Context) *Client {
	clone := *c
	clone.ctx, clone.cancel = context.WithCancelCause(ctx)
	return &clone
}

// Try returns a client that stops with c, but whose own errors do not stop c.
func (c *Client) Try() *Client { return c.With(c.ctx) }

// IfAllowed calls read, and reports whether the token may do that. Any other error stops c.
func (c *Client) IfAllowed(read func(*Client)) bool {
	child := c.Try()
	if read(child); Denied(child.Err()) {
		return false
	}
	c.Fail(child.Err())
	return true
}

// To returns the client with a purpose, which its errors begin with.
func (c *Client) To(prefix string) *Client {
	clone := *c
	clone.cancel = func(err error) { c.cancel(fmt.Errorf("%s: %w", prefix, err)) }
	return &clone
}

// request sends one request. The answer is empty if there is nothing, or after an error.
func (c *Client) request(verb Verb, path string, send func(*api.Logical) (*api.Secret, error)) api.Secret {
	if c.Err() != nil {
		return api.Secret{}
	}
	response, err := send(c.api.Logical())
	if err != nil || response == nil {
		c.Fail(requestError(string(verb), path, err))
		return api.Secret{}
	}
	return *response
}

// Read returns the fields at a path, or nil if there is nothing.
func (c *Client) Read(path string) map[string]any { return c.get("read", path, nil).Data }

func (c *Client) get(verb Verb, path string, query url.Values) api.Secret {
	return c.request(verb, path, func(l *api.Logical) (*api.Secret, error) {
		ctx, cancel := c.withTimeout() // raw reads do not apply it themselves
		defer cancel()
		response, err := l.ReadRawWithDataWithContext(ctx, path, query)
		return c.parseRead(path, response, err)
	})
}

// withTimeout returns the context for one request, which expires after BAO_CLIENT_TIMEOUT or the default.
func (c *Client) withTimeout() (context.Context, context.CancelFunc) {
	if timeout := c.api.ClientTimeout(); timeout > 0 {
		return context.WithTimeout(c.ctx, timeout)
	}
	return context.WithCancel(c.ctx)
}

// Get returns the record at a path, or the zero value if there is none.
func Get[T any](c *Client, path string) T { return decode[T](c, path, c.Read(path)) }

func decode[T any](c *Client, path string, fields any) (zero T) {
	var record T
	data, err := json.Marshal(fields)
	if err == nil {
		err = json.Unmarshal(data, &record)
	}
	if err != nil {
		c.To("read " + path).Fail(err)
		return zero
	}
	return record
}

// Make makes a change and returns the answer. A field that OpenBao says it ignored is an error.
// Some endpoints do not say so: read back what matters.
func (c *Client) Make(change Change) map[string]any {
	response := c.request(change.Verb, change.Path, func(l *api.Logical) (*api.Secret, error) {
		switch change.Verb {
		case VerbPatch:
			return l.JSONMergePatch(c.ctx, change.Path, change.Data)
		case VerbDelete:
			return l.DeleteWithContext(c.ctx, change.Path)
		default:
			return l.WriteWithContext(c.ctx, change.Path, change.Data)
		}
	})
	if idx := slices.IndexFunc(response.Warnings, isIgnoredFieldWarning); idx >= 0 {
		c.Failf("check that OpenBao and its plugin are as new as omen",
			"%s %s succeeded, but OpenBao ignored a field: %s", change.Verb, change.Path, response.Warnings[idx])
	}
	return response.Data
}

// isIgnoredFieldWarning reports whether a warning says that a part of the request had no effect.
func isIgnoredFieldWarning(warning string) bool {
	return strings.Contains(warning, "ignored") || strings.Contains(warning, "unrecognized")
}
