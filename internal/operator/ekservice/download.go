// SPDX-License-Identifier: Apache-2.0

package ekservice

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/termsafe"
)

// Limits of one download. Intel's response is a certificate of about 1 KiB in base64 and JSON.
const (
	timeout         = 30 * time.Second
	maxResponseSize = 16 << 10
)

// ErrNotFound means that the vendor's service has no certificate for the key.
var ErrNotFound = errors.New("the vendor has no certificate for this TPM (HTTP 404)")

// Do downloads the certificate and returns it as DER, without verifying it. It verifies the server
// against the system trust store, and uses the proxy in HTTPS_PROXY.
func (r *Request) Do(ctx context.Context) ([]byte, error) {
	return r.do(ctx, &http.Transport{Proxy: http.ProxyFromEnvironment}, timeout)
}

func (r *Request) do(ctx context.Context, transport *http.Transport, timeout time.Duration) ([]byte, error) {
	transport.DisableKeepAlives = true
	transport.MaxResponseHeaderBytes = maxResponseSize
	body, err := r.get(ctx, &http.Client{
		Transport: transport, Timeout: timeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	})
	if err != nil {
		return nil, fmt.Errorf("download %s: %w", r.url, err)
	}
	der, err := r.decode(body)
	if err != nil {
		return nil, fmt.Errorf("read the response of %s: %w", r.url, err)
	}
	return der, nil
}

func (r *Request) get(ctx context.Context, client *http.Client) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, r.url, nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		if withURL, ok := errors.AsType[*url.Error](err); ok {
			return nil, withURL.Err // the caller adds the URL to the error
		}
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	switch code := response.StatusCode; {
	case code == http.StatusNotFound:
		return nil, ErrNotFound
	case code >= 300 && code < 400:
		return nil, fmt.Errorf("the server redirects to another address, which is not followed (HTTP %d to %.200q)", code, response.Header.Get("Location"))
	case code != http.StatusOK:
		return nil, termsafe.WithBody(fmt.Errorf("the server responds with HTTP %d", code), response.Body)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponseSize+1))
	if len(body) > maxResponseSize {
		return nil, fmt.Errorf("the response is longer than %d bytes", maxResponseSize)
	}
	return body, err
}

// decodeDER returns the certificate at the start of a response, without any padding after it.
func decodeDER(body []byte) ([]byte, error) {
	der, _, err := attest.CutCertificate(body)
	if len(der) > attest.MaxCertificate {
		return nil, fmt.Errorf("the certificate is longer than %d bytes", attest.MaxCertificate)
	}
	return der, err
}

// decodeIntel decodes Intel's JSON response, which contains the certificate in URL-safe base64,
// padded with %3D.
func decodeIntel(body []byte) ([]byte, error) {
	var response struct {
		Certificate string `json:"certificate"`
	}
	if err := json.Unmarshal(body, &response); err != nil {
		return nil, err
	}
	encoded, err := url.PathUnescape(response.Certificate)
	if err != nil {
		return nil, err
	}
	der, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(encoded, "="))
	if err != nil {
		return nil, err
	}
	return decodeDER(der)
}
