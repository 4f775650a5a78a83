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
)

// A retryPolicy waits for an OpenBao that restarts or limits its rate. It repeats reads, and writes that
// were refused. Any other write is sent once: a repeated one could make a second CA.
type retryPolicy struct{ gotResponse atomic.Bool } // whether this program had an answer before

// setTimeoutsAndRetries gives each step of a request its own time, unless the environment has limits.
func setTimeoutsAndRetries(config *api.Config) {
	policy := new(retryPolicy)
	if transport, ok := config.HttpClient.Transport.(*http.Transport); ok {
		transport.DialContext, transport.TLSHandshakeTimeout = dial.New().DialContext, dial.Handshake
		if api.ReadBaoVariable(api.EnvVaultClientTimeout) == "" {
			config.Timeout, transport.ResponseHeaderTimeout = dial.Request, dial.Answer
		}
	}
	if api.ReadBaoVariable(api.EnvVaultMaxRetries) == "" {
		config.MaxRetries, config.CheckRetry, config.Backoff = int(dial.Away/time.Second), policy.shouldRetry, retryBackoff
	}
}

// maxResponseSize bounds an answer. A list of 100,000 hosts has 20 MB.
const maxResponseSize = 64 << 20

// limitedTransport is a transport that cuts off endless answers.
type limitedTransport struct{ http.RoundTripper }

// RoundTrip limits the size of the response body, and refuses a 404 that is not OpenBao's.
func (t limitedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.RoundTripper.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	response.Body = http.MaxBytesReader(nil, response.Body, maxResponseSize)
	if err := checkNotFound(response); err != nil {
		return nil, err
	}
	return response, nil
}

// shouldRetry reports whether to send a request again. Only a rate limit is waited for before the first
// answer: a wrong address fails at once.
func (p *retryPolicy) shouldRetry(ctx context.Context, response *http.Response, err error) (bool, error) {
	var retry bool
	switch urlErr, ok := errors.AsType[*url.Error](err); {
	case ok && urlErr.Op == "Get":
		retry = !urlErr.Timeout() && !errors.As(err, new(*tls.CertificateVerificationError))
	case err != nil:
		retry = errors.Is(err, syscall.ECONNREFUSED)
	case response.StatusCode == http.StatusServiceUnavailable: // it starts, or is sealed until it unseals itself
		retry = true
	case response.StatusCode == http.StatusBadGateway, response.StatusCode == http.StatusGatewayTimeout:
		retry = response.Request.Method == http.MethodGet
	default:
		p.gotResponse.Store(true)
		return response.StatusCode == http.StatusTooManyRequests, ctx.Err()
	}
	return retry && p.gotResponse.Load(), ctx.Err()
}

// retryBackoff returns the time before the next attempt: a second, or up to a minute for a rate limit.
func retryBackoff(_, _ time.Duration, _ int, response *http.Response) time.Duration {
	seconds := 1
	if response != nil && response.StatusCode == http.StatusTooManyRequests {
		seconds, _ = strconv.Atoi(response.Header.Get("Retry-After")) // it is optional
	}
	return time.Duration(min(max(seconds, 1), 60)) * time.Second
}
