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

// A link waits for an OpenBao that restarts or limits its rate. It repeats reads, and writes that
// were refused. Any other write is sent once: a repeated one could make a second CA.
type link struct{ served atomic.Bool } // whether this program had an answer before

// setLimits gives each step of a request its own time, unless the environment has limits.
func setLimits(config *api.Config) {
	l := new(link)
	if transport, is := config.HttpClient.Transport.(*http.Transport); is {
		transport.DialContext, transport.TLSHandshakeTimeout = dial.New().DialContext, dial.Handshake
		if api.ReadBaoVariable(api.EnvVaultClientTimeout) == "" {
			config.Timeout, transport.ResponseHeaderTimeout = dial.Request, dial.Answer
		}
	}
	if api.ReadBaoVariable(api.EnvVaultMaxRetries) == "" {
		config.MaxRetries, config.CheckRetry, config.Backoff = int(dial.Away/time.Second), l.repeats, pause
	}
}

// maxAnswer bounds an answer. A list of 100,000 hosts has 20 MB.
const maxAnswer = 64 << 20

// bounded is a transport that cuts off endless answers.
type bounded struct{ http.RoundTripper }

// RoundTrip limits the size of the response body, and refuses a 404 that is not OpenBao's.
func (b bounded) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := b.RoundTripper.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	response.Body = http.MaxBytesReader(nil, response.Body, maxAnswer)
	if err := checkNotFound(response); err != nil {
		return nil, err
	}
	return response, nil
}

// repeats reports whether to send a request again. Only a rate limit is waited for before the first
// answer: a wrong address fails at once.
func (l *link) repeats(ctx context.Context, response *http.Response, err error) (bool, error) {
	var again bool
	switch request, is := errors.AsType[*url.Error](err); {
	case is && request.Op == "Get":
		again = !request.Timeout() && !errors.As(err, new(*tls.CertificateVerificationError))
	case err != nil:
		again = errors.Is(err, syscall.ECONNREFUSED)
	case response.StatusCode == http.StatusServiceUnavailable: // it starts, or is sealed until it unseals itself
		again = true
	case response.StatusCode == http.StatusBadGateway, response.StatusCode == http.StatusGatewayTimeout:
		again = response.Request.Method == http.MethodGet
	default:
		l.served.Store(true)
		return response.StatusCode == http.StatusTooManyRequests, ctx.Err()
	}
	return again && l.served.Load(), ctx.Err()
}

// pause returns the time before the next attempt: a second, or up to a minute for a rate limit.
func pause(_, _ time.Duration, _ int, response *http.Response) time.Duration {
	seconds := 1
	if response != nil && response.StatusCode == http.StatusTooManyRequests {
		seconds, _ = strconv.Atoi(response.Header.Get("Retry-After")) // it is optional
	}
	return time.Duration(min(max(seconds, 1), 60)) * time.Second
}
