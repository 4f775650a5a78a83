// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/openbao/openbao/api/v2"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/termsafe"
)

// call is one request to one node.
type call struct {
	client *Client
	op     string
	node   Node

	started             time.Time
	connectedAt, sentAt atomic.Pointer[time.Time] // nil before that step
	status              int                       // of the answer, 0 without one
	retryAfter          time.Duration
}

func (c *Client) newCall(op string, node Node) *call { return &call{client: c, op: op, node: node} }

// apiClient is the library's client, addressed to this call's node. All views share
// one tracker of the storage index, so that a node that is behind another one
// notices (DefaultStrongConsistency); a clone per node would not, and would
// read the environment.
func (c *call) apiClient(token Token) *api.Client {
	host := strings.TrimPrefix(c.node.Address, "https://")
	return c.client.api.WithRequestCallbacks(func(r *api.Request) {
		r.URL = &url.URL{Scheme: "https", Host: host, Path: r.URL.Path}
		r.Host = host
		r.ClientToken = token.headerValue()
		if c.op == opHealth {
			r.Headers.Del(api.NamespaceHeaderName) // a node has one health, and refuses to say it to a namespace
		}
	}).WithResponseCallbacks(c.recordResponse, c.client.recordClockOffset)
}

// withTrace returns a context that records the steps of the request, to name a slow one.
func (c *call) withTrace(ctx context.Context) context.Context {
	c.started = time.Now()
	record := func(step *atomic.Pointer[time.Time], err error) {
		if err == nil {
			step.Store(new(time.Now()))
		}
	}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		ConnectDone:  func(_, _ string, err error) { record(&c.connectedAt, err) },
		GotConn:      c.client.setTCPUserTimeout,
		WroteRequest: func(info httptrace.WroteRequestInfo) { record(&c.sentAt, info.Err) },
	})
}

// setTCPUserTimeout tells a machine without power from a frozen server: neither answers a ping, but the
// kernel of the latter acknowledges it. Before the handshake, a busy server's kernel may be silent too.
func (c *Client) setTCPUserTimeout(info httptrace.GotConnInfo) {
	if tlsConn, ok := info.Conn.(*tls.Conn); ok && tlsConn.ConnectionState().NegotiatedProtocol == "h2" {
		if tcpConn, ok := tlsConn.NetConn().(*net.TCPConn); ok {
			raw, _ := tcpConn.SyscallConn()    // it fails only for a nil connection
			_ = raw.Control(func(fd uintptr) { // after an error the limit of the answer holds
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(c.timing.tcpUserTimeout.Milliseconds()))
			})
		}
	}
}

// recordResponse records the head of an answer. OpenBao sends Retry-After in seconds (RFC 9110, section
// 10.2.3), of any size: the interval of a quota may be days.
func (c *call) recordResponse(response *api.Response) {
	seconds, _ := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 32) //nolint:errcheck // 0, or the maximum
	c.status, c.retryAfter = response.StatusCode, time.Duration(seconds)*time.Second
}

// recordClockOffset reads the Date of an answer (RFC 9110, section 6.6.1), which is in whole seconds.
func (c *Client) recordClockOffset(response *api.Response) {
	if date, err := http.ParseTime(response.Header.Get("Date")); err == nil {
		c.clockOffset.Store(new(date.Sub(time.Now().Truncate(time.Second))))
	}
}

// A decoder reads an answer. Its error makes the answer KindGarbage.
type decoder func(*api.Secret) error

// write sends body, JSON, to path and decodes the answer.
func (c *call) write(ctx context.Context, path string, body []byte, token Token, decode decoder) *Error {
	secret, err := c.apiClient(token).Logical().WriteBytesWithContext(c.withTrace(ctx), path, body)
	return c.decodeResponse(ctx, secret, err, decode)
}

// decodeResponse decodes what the library returned, or classifies its failure.
func (c *call) decodeResponse(ctx context.Context, secret *api.Secret, err error, decode decoder) *Error {
	switch {
	case err != nil && !errors.Is(err, io.ErrUnexpectedEOF) || c.status >= 400:
		return c.classify(err)
	case secret == nil && cmp.Or(ctx.Err(), err) != nil:
		return c.classify(cmp.Or(ctx.Err(), err)) // if we hung up, that is why it is incomplete
	case secret == nil:
		return c.newError(KindGarbage, "the answer is empty")
	case c.op == opLogin && secret.Auth != nil && secret.Auth.MFARequirement != nil:
		return c.newError(KindDenied, msgMFARequired)
	}
	if err := decode(secret); err != nil {
		return c.newError(KindGarbage, err.Error())
	}
	return nil
}

// writeOnce is write with a time limit, outside a pass. A node that may recover rests as in a pass.
func (c *call) writeOnce(ctx context.Context, path string, body []byte, token Token, decode decoder) *Error {
	ctx, cancel := context.WithTimeout(ctx, c.client.timing.requestTimeout)
	defer cancel()
	failure := c.write(ctx, path, body, token, decode)
	if failure != nil && failure.Retryable() {
		c.client.cooldowns.Store(c.node, cooldown{c.started.Add(max(c.client.timing.retryInterval, failure.RetryAfter)), failure})
	}
	return failure
}

// decodeInto decodes the data of an answer into a structure, and calls its Check if it has one.
func decodeInto(value any) decoder {
	return func(secret *api.Secret) error {
		if data, err := json.Marshal(secret.Data); err != nil || json.Unmarshal(data, value) != nil {
			return errors.New("the answer has an unexpected format")
		}
		if checker, ok := value.(interface{ Check() error }); ok {
			return checker.Check()
		}
		return nil
	}
}

func (c *call) readRaw(ctx context.Context, path string) ([]byte, error) {
	response, err := c.apiClient(Token{}).Logical().ReadRawWithContext(c.withTrace(ctx), path)
	if response != nil {
		defer func() { _ = response.Body.Close() }()
	}
	if err != nil {
		return nil, c.classify(err)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxPublicResponseSize+1))
	if err != nil || len(body) > maxPublicResponseSize {
		return nil, errors.Join(fmt.Errorf("%s is longer than %d bytes", path, maxPublicResponseSize), err)
	}
	return body, nil
}

// sanitize makes text from outside fit to be kept and shown.
func sanitize(s string) string { return termsafe.Short(s, 300) }
