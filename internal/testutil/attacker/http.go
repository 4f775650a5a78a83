// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// maxResponseSize is the maximum number of bytes that are read from a response body.
const maxResponseSize = 1 << 20

// HTTP is a [Server] that sends requests to a mount of the auth method over HTTPS. It is safe for
// concurrent use and reuses connections.
type HTTP struct {
	// Client sends the requests. The client that [NewHTTP] creates does not follow redirects.
	Client    *http.Client
	mountURL  string // such as https://host:port/v1/auth/tpm
	namespace string
}

// NewHTTP returns a Server for the given mount ("auth/<path>") at address ("https://host:port"). An
// empty namespace means the root namespace. The server's TLS certificate must chain to one of the
// PEM certificates in roots.
func NewHTTP(address, namespace, mount string, roots []byte) (*HTTP, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(roots) {
		return nil, errors.New("no certificate to believe the server by")
	}
	transport := &http.Transport{
		TLSClientConfig:     &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12},
		ForceAttemptHTTP2:   true,
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     time.Minute,
	}
	return &HTTP{
		Client: &http.Client{
			Transport:     transport,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
		mountURL:  strings.TrimRight(address, "/") + "/v1/" + strings.Trim(mount, "/"),
		namespace: namespace,
	}, nil
}

// Challenge implements [Server].
func (h *HTTP) Challenge(ctx context.Context, message []byte) (*Response, error) {
	return h.post(ctx, "challenge", message)
}

// Login implements [Server].
func (h *HTTP) Login(ctx context.Context, message []byte) (*Response, error) {
	return h.post(ctx, "login", message)
}

func (h *HTTP) post(ctx context.Context, path string, message []byte) (*Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, h.mountURL+"/"+path, bytes.NewReader(message))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("X-Vault-Request", "true")
	if h.namespace != "" {
		request.Header.Set("X-Vault-Namespace", h.namespace)
	}
	response, err := h.Client.Do(request)
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponseSize))
	if err != nil {
		return nil, fmt.Errorf("read answer: %w", err)
	}
	resp := &Response{Status: response.StatusCode}
	if err := json.Unmarshal(body, resp); err != nil {
		resp.Errors = []string{string(body)} // not a JSON response from OpenBao
	}
	return resp, nil
}
