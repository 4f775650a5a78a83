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
	"sync/atomic"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/errhint"
)

// Client sends the requests of one omen command. Like bufio.Scanner, it records its first error.
// After that error the client is stopped: it sends no more requests, and its read methods return
// zero values. Callers must check [Client.Err] before using a result. A Client is safe for
// concurrent use.
type Client struct {
	Address   string
	Namespace string // empty for the root namespace

	// The following fields describe the fleet's mounts, and are set by [Open].
	AuthPath      string   // path of the auth method, such as auth/tpm
	Accessor      string   // mount accessor of the auth method
	PluginVersion string   // plugin version that the auth method runs
	PKIMounts     []string // sorted paths of the PKI mounts
	// mounts lists the mounts that the token may see, each with a trailing slash. If OpenBao cannot
	// route a request below one of them, the client reports an error instead of a missing record.
	mounts []string

	// OnProgress, if set, is called during the reads that take long in a large fleet. Several goroutines may call it.
	OnProgress func(Progress)

	source AddressSource // origin of Address; the zero value means BAO_ADDR

	// route, if set, adjusts the configuration for every address. See [ConnectToHost].
	route func(*api.Config) error

	api    *api.Client
	ctx    context.Context
	cancel context.CancelCauseFunc

	commandCtx context.Context // canceled when the program is interrupted
	lease      *lease          // nil unless the client holds the fleet lock

	// hasChanged is shared with the client's copies. See [Client.RequestBackup].
	hasChanged *atomic.Bool
}

// Err returns the client's first error, or the cause of its context's cancellation. An interruption
// of the program is reported like a request that got no response.
func (c *Client) Err() error {
	err := context.Cause(c.ctx)
	if err != nil && errors.Is(context.Cause(c.commandCtx), err) {
		return requestError("query", "OpenBao", err)
	}
	return err
}

// Fail stops the client with err. It does nothing if err is nil.
func (c *Client) Fail(err error) {
	if err != nil {
		c.cancel(err)
	}
}

// Failf stops the client with a formatted error that carries a hint.
func (c *Client) Failf(hint, format string, args ...any) {
	c.cancel(errhint.Errorf(hint, format, args...))
}

// Context returns a context that is canceled when the client stops.
func (c *Client) Context() context.Context { return c.ctx }

// WithContext returns a copy of the client that uses ctx and records its errors separately from c.
func (c *Client) WithContext(ctx context.Context) *Client {
	clone := *c
	clone.ctx, clone.cancel = context.WithCancelCause(ctx)
	return &clone
}

// Child returns a copy of the client that stops when c stops, but whose own errors do not stop c.
// Use it for requests that are allowed to fail.
func (c *Client) Child() *Client { return c.WithContext(c.ctx) }

// IfAllowed calls read and reports whether OpenBao permitted its requests. A denied request does
// not stop c, but any other error does.
func (c *Client) IfAllowed(read func(*Client)) bool {
	child := c.Child()
	read(child)
	if IsDenied(child.Err()) {
		return false
	}
	c.Fail(child.Err())
	return true
}

// WithErrorPrefix returns a copy of the client that shares c's error state, and adds prefix to the
// errors that it records.
func (c *Client) WithErrorPrefix(prefix string) *Client {
	clone := *c
	clone.cancel = func(err error) { c.cancel(fmt.Errorf("%s: %w", prefix, err)) }
	return &clone
}

// request sends one request. It returns the zero value if the response is empty, the request fails,
// or the client has already stopped.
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

// Read returns the data at a path, or nil if there is no record.
func (c *Client) Read(path string) map[string]any { return c.get("read", path, nil).Data }

func (c *Client) get(verb Verb, path string, query url.Values) api.Secret {
	return c.request(verb, path, func(l *api.Logical) (*api.Secret, error) {
		ctx, cancel := c.withTimeout() // the library does not apply its timeout to raw reads
		defer cancel()
		response, err := l.ReadRawWithDataWithContext(ctx, path, query)
		return c.parseRead(path, response, err)
	})
}

// withTimeout returns the context for one request, which expires after BAO_CLIENT_TIMEOUT or the
// default timeout.
func (c *Client) withTimeout() (context.Context, context.CancelFunc) {
	if timeout := c.api.ClientTimeout(); timeout > 0 {
		return context.WithTimeout(c.ctx, timeout)
	}
	return context.WithCancel(c.ctx)
}

// Get reads the record at a path and decodes it into a T. It returns the zero value if there is no
// record.
func Get[T any](c *Client, path string) T { return decode[T](c, path, c.Read(path)) }

func decode[T any](c *Client, path string, fields any) T {
	record, _ := decodeWithSize[T](c, path, fields)
	return record
}

// decodeWithSize converts fields to a T. It also returns their size as JSON, in bytes.
func decodeWithSize[T any](c *Client, path string, fields any) (zero T, size int) {
	var record T
	data, err := json.Marshal(fields)
	if err == nil {
		err = json.Unmarshal(data, &record)
	}
	if err != nil {
		c.WithErrorPrefix("read " + path).Fail(err)
		return zero, 0
	}
	return record, len(data)
}

// Apply sends a change to OpenBao and returns the response data. It stops the client if OpenBao
// warns that it ignored a field. Some endpoints ignore fields silently, so callers should read back
// important values.
func (c *Client) Apply(change Change) map[string]any {
	response := c.request(change.Verb, change.Path, func(l *api.Logical) (*api.Secret, error) {
		if c.hasChanged != nil && c.isLastingChange(change.Path) { // a write without a response may have succeeded
			c.hasChanged.Store(true)
		}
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
		c.Failf("check that OpenBao and the plugin are not older than omen",
			"%s %s succeeded, but OpenBao ignored a field: %s", change.Verb, change.Path, response.Warnings[idx])
	}
	return response.Data
}

// isIgnoredFieldWarning reports whether a warning from OpenBao means that part of the request had
// no effect.
func isIgnoredFieldWarning(warning string) bool {
	return strings.Contains(warning, "ignored") || strings.Contains(warning, "unrecognized")
}
