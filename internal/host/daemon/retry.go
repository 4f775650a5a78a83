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

// Delays after a failed attempt.
const (
	initialMaxDelay      = 2 * time.Minute  // upper bound of the first delay; doubles with each failure
	maxDelay             = 30 * time.Minute // upper bound of any backoff delay
	rejectedDelay        = time.Hour        // delay after a rejection, which only an operator can resolve
	pendingApprovalDelay = 5 * time.Minute
	restrictedDelay      = 2 * time.Minute // delay during a restriction, which ends without an operator
	maxExpiredInterval   = 5 * time.Minute // longest time between two attempts once a certificate has expired
	maxRetryAfter        = time.Hour       // upper bound for a server's Retry-After
)

// Log messages for failed attempts.
const (
	msgRenewalFailed      = "renewal failed"
	msgTokenRefreshFailed = "cannot refresh the token"
)

// retryPolicy computes the delay after a failed attempt, and logs failures. A repeated error is
// logged at error level only once.
type retryPolicy struct {
	backoff        *backoff.ExponentialBackOff
	hint           HintFunc
	failureMessage string // default log message for a failure
	lastError      string // text of the last error; "" after a success
	// clockDeadline is when the daemon stops waiting for a wrong wall clock to be corrected, as
	// measured by Clock.Elapsed. It is 0 while the wall clock is plausible.
	clockDeadline time.Duration

	// delayCap, if set, limits each delay, unless the server's Retry-After is longer.
	delayCap func() time.Duration
}

// newRetryPolicy returns an exponential backoff with full jitter. Each delay is between zero and
// twice the current interval, so hosts that failed together do not retry together.
func newRetryPolicy(failureMessage string, hint HintFunc) *retryPolicy {
	exponential := &backoff.ExponentialBackOff{
		InitialInterval: initialMaxDelay / 2, MaxInterval: maxDelay / 2, Multiplier: 2, RandomizationFactor: 1,
	}
	exponential.Reset()
	return &retryPolicy{backoff: exponential, failureMessage: failureMessage, hint: hint}
}

func (p *retryPolicy) reset() {
	p.backoff.Reset()
	p.lastError = ""
	p.clockDeadline = 0
}

// recordFailure logs err and returns the delay before the next attempt. For transient errors, the
// delay is at most a quarter of remainingValidity, so retries speed up as the certificate or token
// nears its expiry.
func (p *retryPolicy) recordFailure(log *slog.Logger, err error, remainingValidity time.Duration) time.Duration {
	var baoErr *bao.Error
	delay := p.backoff.NextBackOff()
	message := p.failureMessage
	event := agent.EventFailed
	switch {
	case errors.As(err, &baoErr) && baoErr.Kind == bao.KindRefused && baoErr.Rule == attest.RulePending:
		delay = pendingApprovalDelay
		message = "waiting for an operator's approval"
		event = agent.EventRefused
	case agent.IsNotServed(err):
		message = "the service failed to reload or to present the new certificate, so the certificate was rolled back (a copy is kept as refused-NNNNNN in the state directory)"
		event = agent.EventNotServed
	case agent.IsRestricted(err):
		delay = restrictedDelay
		message = "waiting until Keylime attests this host"
		event = agent.EventRefused
	case agent.IsRejected(err):
		delay = rejectedDelay
		message = "OpenBao refused the request; an operator needs to fix the cause"
		event = agent.EventRefused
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

func isBootRefusal(err error) bool {
	refusal, ok := errors.AsType[*bao.Error](err)
	return ok && (refusal.Rule == attest.RuleBootPolicy || refusal.Rule == attest.RuleEventLog)
}

// logError logs err at error level, or at debug level if it repeats the previous error.
func (p *retryPolicy) logError(log *slog.Logger, message string, event agent.Event, err error, next time.Duration) {
	level := slog.LevelError
	if err.Error() == p.lastError {
		level = slog.LevelDebug
	}
	p.lastError = err.Error()
	log.Log(context.Background(), level, message, append(p.hint.logAttrs(err), "next", next.Round(time.Second), "event", event)...)
}

// HintFunc returns advice on how to fix an error, or "" if there is none.
type HintFunc func(error) string

// logAttrs returns the log attributes for an error and its hint.
func (h HintFunc) logAttrs(err error) []any {
	attrs := []any{"error", err}
	if hint := h(err); hint != "" {
		attrs = append(attrs, "remedy", hint)
	}
	return attrs
}

// remainingClockWait returns how much longer to wait for a wrong wall clock to be corrected. With a
// wrong clock, the host would reject new certificates. After the wait, the daemon attempts a
// renewal anyway so that the failure is reported.
func (p *retryPolicy) remainingClockWait(elapsed time.Duration) time.Duration {
	if p.clockDeadline == 0 {
		p.clockDeadline = elapsed + reconcileInterval
	}
	return p.clockDeadline - elapsed
}
