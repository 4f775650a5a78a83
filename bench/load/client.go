// SPDX-License-Identifier: Apache-2.0

package load

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

// A Client is a minimal OpenBao client with a single connection to one server.
type Client struct {
	http    *http.Client
	address string
	traffic Traffic
}

// Traffic counts the bytes of the request and response bodies of a client.
type Traffic struct{ Sent, Received int }

// Traffic returns the byte counts so far. It must not be called concurrently with Write.
func (c *Client) Traffic() Traffic { return c.traffic }

// NewClient returns a client for the server at address, which has the form https://host:port.
// clientCert is the TLS client certificate, and may be nil if the auth method does not need one.
func NewClient(address string, roots *x509.CertPool, clientCert *tls.Certificate) *Client {
	config := &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}
	if clientCert != nil {
		config.Certificates = []tls.Certificate{*clientCert}
	}
	return &Client{address: address, http: &http.Client{
		Timeout: 60 * time.Second,
		Transport: &http.Transport{
			TLSClientConfig:     config,
			TLSHandshakeTimeout: 30 * time.Second,
			MaxConnsPerHost:     1,
			IdleConnTimeout:     5 * time.Minute,
			DisableCompression:  true,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

// Close closes the client's connection.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// A StatusError is a response with a status other than 200.
type StatusError struct {
	Status int
	Body   string
}

func (e *StatusError) Error() string { return fmt.Sprintf("HTTP %d: %s", e.Status, e.Body) }

// Write posts body as JSON to an API path such as auth/tpm/login, and decodes the response into
// result unless result is nil. It returns a [*StatusError] for any status other than 200.
func (c *Client) Write(ctx context.Context, path string, body, result any) error {
	return c.WriteWithToken(ctx, "", path, body, result)
}

// WriteWithToken is like Write, but authenticates with token.
func (c *Client) WriteWithToken(ctx context.Context, token, path string, body, result any) error {
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, c.address+"/v1/"+path, bytes.NewReader(data))
	if err != nil {
		return err
	}
	if token != "" {
		request.Header.Set("X-Vault-Token", token)
	}
	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	data, err = io.ReadAll(io.LimitReader(response.Body, 1<<20))
	if err != nil {
		return err
	}
	c.traffic.Sent += int(request.ContentLength)
	c.traffic.Received += len(data)
	if response.StatusCode != http.StatusOK {
		return &StatusError{Status: response.StatusCode, Body: string(data)}
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(data, result)
}
