// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/cenkalti/backoff/v5"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
)

// How long to wait after an attempt that failed.
const (
	firstMaxDelay = 2 * time.Minute  // the first wait is anything up to this; then twice as much
	maxDelay      = 30 * time.Minute // and never more
	rejectedDelay = time.Hour        // only an operator can change a final refusal
	pendingDelay  = 5 * time.Minute
	maxRetryAfter = time.Hour // of what a server asks for by Retry-After
)

// What fails, in words.
const (
	msgRenewalFailed      = "renewal failed"
	msgTokenRefreshFailed = "cannot replace the token"
)

// retryPolicy is the back-off between failed attempts. It logs a repeated error only once.
type retryPolicy struct {
	backoff        *backoff.ExponentialBackOff
	hint           Hint
	failureMessage string        // fails, in words
	lastError      string        // the last error
	clockDeadline  time.Duration // when an attempt is made although the clock is wrong, in elapsed time; 0: it is right

	delayCap func() time.Duration // bounds a wait, unless the server asks for more; may be nil
}

// newRetryPolicy waits with full jitter: from nothing to twice the interval, so that hosts which
// failed together come back apart.
func newRetryPolicy(failureMessage string, hint Hint) *retryPolicy {
	exponential := &backoff.ExponentialBackOff{
		InitialInterval: firstMaxDelay / 2, MaxInterval: maxDelay / 2, Multiplier: 2, RandomizationFactor: 1,
	}
	exponential.Reset()
	return &retryPolicy{backoff: exponential, failureMessage: failureMessage, hint: hint}
}

func (p *retryPolicy) reset() {
	p.backoff.Reset()
	p.lastError, p.clockDeadline = "", 0
}

// recordFailure logs an error and returns how long to wait. The wait gets shorter with the time that the
// certificates in use have left.
func (p *retryPolicy) recordFailure(log *slog.Logger, err error, remainingValidity time.Duration) time.Duration {
	var baoErr *bao.Error
	delay, message, event := p.backoff.NextBackOff(), p.failureMessage, agent.EventFailed
	switch {
	case errors.As(err, &baoErr) && baoErr.Kind == bao.KindRefused && baoErr.Rule == attest.RulePending:
		delay, message, event = pendingDelay, "waiting for an operator's approval", agent.EventRefused
	case agent.NotServed(err):
		message, event = "the service did not present the new certificate; rolled back (copy in refused-NNNNNN, beside the sets)", agent.EventNotServed
	case agent.Refused(err):
		delay, message, event = rejectedDelay, "OpenBao refused; an operator has to change something", agent.EventRefused
	case remainingValidity > 0:
		delay = min(delay, remainingValidity/4)
	}
	if p.delayCap != nil {
		delay = min(delay, p.delayCap())
	}
	if baoErr != nil {
		delay = max(delay, min(baoErr.RetryAfter, maxRetryAfter))
	}
	delay = max(delay, minAttemptInterval)
	p.logError(log, message, event, err, delay)
	return delay
}

// logError logs an error; at level debug if it is the same as the last.
func (p *retryPolicy) logError(log *slog.Logger, message string, event agent.Event, err error, next time.Duration) {
	level := slog.LevelError
	if err.Error() == p.lastError {
		level = slog.LevelDebug
	}
	p.lastError = err.Error()
	log.Log(context.Background(), level, message, append(p.errorAttrs(err), "next", next.Round(time.Second), "event", event)...)
}

// Hint is the remedy of an error, "" for none.
type Hint func(error) string

// errorAttrs is an error with its remedy, for a log.
func (p *retryPolicy) errorAttrs(err error) []any {
	attrs := []any{"error", err}
	if hint := p.hint(err); hint != "" {
		attrs = append(attrs, "remedy", hint)
	}
	return attrs
}

// remainingClockWait returns how much longer to wait for a wrong clock, by which new certificates would be
// refused. After that, an attempt reports it.
func (p *retryPolicy) remainingClockWait(elapsed time.Duration) time.Duration {
	if p.clockDeadline == 0 {
		p.clockDeadline = elapsed + reconcileInterval
	}
	return p.clockDeadline - elapsed
}
