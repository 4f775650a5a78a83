// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/requestlog"
)

// retryPolicy retries requests while OpenBao restarts or enforces a rate limit. It retries all
// reads, but retries a write only if OpenBao has certainly not executed it. Repeating any other
// write could, for example, create a second CA.
type retryPolicy struct{ gotResponse atomic.Bool } // whether OpenBao has responded before

// setTimeoutsAndRetries sets a timeout for each phase of a request, and installs the retry policy.
// BAO_CLIENT_TIMEOUT and BAO_MAX_RETRIES override these defaults.
func setTimeoutsAndRetries(config *api.Config) {
	policy := new(retryPolicy)
	if transport, ok := config.HttpClient.Transport.(*http.Transport); ok {
		transport.DialContext = dial.New().DialContext
		transport.TLSHandshakeTimeout = dial.HandshakeTimeout
		if api.ReadBaoVariable(api.EnvVaultClientTimeout) == "" {
			config.Timeout = dial.RequestTimeout
			transport.ResponseHeaderTimeout = dial.ResponseTimeout
		}
	}
	if api.ReadBaoVariable(api.EnvVaultMaxRetries) == "" {
		config.MaxRetries = int(dial.RetryWindow / time.Second)
		config.CheckRetry = policy.shouldRetry
		config.Backoff = retryBackoff
	}
}

// maxResponseSize limits the size of a response body. A list of 100,000 hosts takes 20 MB.
const maxResponseSize = 64 << 20

// limitedTransport is an http.RoundTripper that enforces maxResponseSize.
type limitedTransport struct{ http.RoundTripper }

// RoundTrip limits the size of the response body, and rejects a 404 response that does not come
// from OpenBao.
func (t limitedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := requestlog.Send(request, t.RoundTripper.RoundTrip)
	if err != nil {
		return nil, err
	}
	response.Body = http.MaxBytesReader(nil, response.Body, maxResponseSize)
	if err := checkNotFound(response); err != nil {
		return nil, err
	}
	return response, nil
}

// shouldRetry reports whether to send a request again. Until the first response, it retries only
// after a rate limit, so that a wrong address fails immediately.
func (p *retryPolicy) shouldRetry(ctx context.Context, response *http.Response, err error) (bool, error) {
	var retry bool
	switch urlErr, ok := errors.AsType[*url.Error](err); {
	case ok && urlErr.Op == "Get":
		retry = !urlErr.Timeout() && !errors.As(err, new(*tls.CertificateVerificationError))
	case err != nil:
		retry = errors.Is(err, syscall.ECONNREFUSED)
	case response.StatusCode == http.StatusServiceUnavailable: // OpenBao is starting, or has not unsealed itself yet
		retry = true
	case response.StatusCode == http.StatusBadGateway, response.StatusCode == http.StatusGatewayTimeout:
		retry = response.Request.Method == http.MethodGet
	default:
		p.gotResponse.Store(true)
		return response.StatusCode == http.StatusTooManyRequests, ctx.Err()
	}
	return retry && p.gotResponse.Load(), ctx.Err()
}

// retryBackoff returns the delay before the next attempt. The delay is one second, or the
// Retry-After value of a rate limit, capped at one minute.
func retryBackoff(_, _ time.Duration, _ int, response *http.Response) time.Duration {
	seconds := 1
	if response != nil && response.StatusCode == http.StatusTooManyRequests {
		seconds, _ = strconv.Atoi(response.Header.Get("Retry-After")) // the header is optional
	}
	return time.Duration(min(max(seconds, 1), 60)) * time.Second
}
