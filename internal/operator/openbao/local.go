// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"context"
	"net"
	"net/http"

	"github.com/openbao/openbao/api/v2"
)

// ConnectOnSocket returns a client without a token for the server that listens on a Unix socket.
func ConnectOnSocket(ctx context.Context, path string) *Client {
	return connectLocally(ctx, "unix://"+path, nil)
}

// ConnectToHost returns a client without a token that verifies the name in address, but connects to host,
// wherever that name leads. So do its copies for other addresses. If caFile is empty, it trusts the system's CAs.
func ConnectToHost(ctx context.Context, host, address, caFile string) *Client {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		_, port, err := net.SplitHostPort(address)
		if err != nil {
			return nil, err
		}
		return new(net.Dialer).DialContext(ctx, network, net.JoinHostPort(host, port))
	}
	return connectLocally(ctx, address, func(config *api.Config) error {
		transport := config.HttpClient.Transport.(*http.Transport)
		transport.Proxy = nil
		transport.DialContext = dial
		return config.ConfigureTLS(&api.TLSConfig{CACert: caFile})
	})
}

func connectLocally(ctx context.Context, address string, route func(*api.Config) error) *Client {
	c := (&Client{commandCtx: ctx, route: route}).WithContext(ctx)
	c.Fail(c.configure(address, ""))
	return c.WithNamespace("").WithToken("")
}

// WithToken returns a copy of the client that sends another token.
func (c *Client) WithToken(token string) *Client {
	clone := c.WithNamespace(c.Namespace) // copies the library's client too
	if c.Err() == nil {
		clone.api.SetToken(token)
	}
	return clone
}

// LogInWithPassword returns a token for a user of the auth method userpass.
func (c *Client) LogInWithPassword(user, password string) string {
	return c.obtainToken("auth/userpass/login/"+user, Fields{"password": password})
}

func (c *Client) obtainToken(path string, fields Fields) string {
	response := c.request(VerbWrite, path, func(l *api.Logical) (*api.Secret, error) {
		return l.WriteWithContext(c.ctx, path, fields)
	})
	if response.Auth == nil {
		c.Failf("", "%s returned no token", path)
		return ""
	}
	return response.Auth.ClientToken
}
