// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// maxResponseSize bounds an answer, in bytes.
const maxResponseSize = 1 << 20

// NotFound reports an answer with status 404.
func NotFound(err error) bool {
	status, ok := errors.AsType[*StatusError](err)
	return ok && status.Status == http.StatusNotFound
}

// StatusError is an answer with another status than 200.
type StatusError struct {
	Method string
	URL    string
	Status int
}

// Error names the request and the status.
func (e *StatusError) Error() string {
	return fmt.Sprintf("%s %s: status %d", e.Method, e.URL, e.Status)
}

// Client speaks to one service as one client certificate, or without one.
type Client struct {
	target Target
	http   *http.Client
}

// NewClient returns a client for t; own may be nil. With a Leaf in t the service
// must serve it; without one it must be valid for the host name in the address.
func NewClient(t Target, clientCert *tls.Certificate) (*Client, error) {
	config, err := t.tlsConfig()
	if err != nil {
		return nil, err
	}
	offerClientCert(config, clientCert, func() {})
	return &Client{target: t, http: httpClient(config, 2*dialTimeout)}, nil
}

// httpClient follows no redirect, and uses no proxy.
func httpClient(config *tls.Config, timeout time.Duration) *http.Client {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		return connect(ctx, address, dialTimeout)
	}
	return &http.Client{
		Transport:     &http.Transport{TLSClientConfig: config, DisableKeepAlives: true, Proxy: nil, DialContext: dial},
		Timeout:       timeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// Versions is what Keylime's /version answers.
type Versions struct {
	Current   string   `json:"current_version"`    // verifier and registrar
	One       string   `json:"supported_version"`  // agents before 0.2.9, and later
	Supported []string `json:"supported_versions"` // verifier, registrar, agents from 0.2.9 on
}

// Version asks for /version.
func (c *Client) Version(ctx context.Context) (versions Versions, err error) {
	err = c.Results(ctx, "/version", &versions)
	return versions, err
}

// Results asks for path and decodes the "results" of the answer into into,
// which may be nil. Any status but 200 is a StatusError.
func (c *Client) Results(ctx context.Context, path string, out any) error {
	err := doJSON(ctx, c.http, http.MethodGet, "https://"+c.target.Address+path, out)
	return c.target.wrapIfWrongLeaf(err)
}

// PlainVersion asks an agent without TLS, the state before mTLS is switched on.
func PlainVersion(ctx context.Context, address string) (versions Versions, err error) {
	err = doJSON(ctx, httpClient(nil, 5*time.Second), http.MethodGet, "http://"+address+"/version", &versions)
	return versions, err
}

func doJSON(ctx context.Context, client *http.Client, method, url string, out any) error {
	request, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return &StatusError{Method: method, URL: url, Status: response.StatusCode}
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponseSize+1))
	if err == nil && len(body) > maxResponseSize {
		err = errors.New("answer larger than 1 MiB")
	}
	if err == nil && out != nil {
		envelope := struct {
			Results any `json:"results"`
		}{out}
		if err = json.Unmarshal(body, &envelope); err != nil {
			err = fmt.Errorf("not a Keylime answer: %w", err)
		}
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, url, err)
	}
	return nil
}

// Known reports that the answer said something about versions.
func (v Versions) Known() bool { return v.One != "" || len(v.Supported) > 0 }
