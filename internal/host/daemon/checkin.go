// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	"funlab.casa/omen/attest/report"
)

// Member is a host that checks in with OpenBao; an [agent.Agent] is one.
type Member interface {
	// LastLogin returns when it last logged in; zero before its first renewal.
	LastLogin() time.Time
	// HasSecrets reports that its check-ins also fetch secrets.
	HasSecrets() bool
	// CheckIn reads its secrets and the names of its certificates, and sends its report, with one login.
	CheckIn(ctx context.Context) error
}

// When a host checks in. The look that finds new names comes up to ten minutes later, so that
// names count within the hour.
const (
	checkInMinInterval = 35 * time.Minute
	checkInJitter      = report.CheckInInterval - checkInMinInterval
	checkInMinDelay    = 5 * time.Minute // hosts that start together do not ask together
)

// When a host with secrets checks in: a new value, or a quarantine, counts within ten minutes.
const (
	secretsMinInterval = 8 * time.Minute
	secretsJitter      = report.SecretsCheckInInterval - secretsMinInterval
)

// CheckIns has a host check in every hour, or with secrets every ten minutes, beside the renewals
// of a [Daemon]. A failure is logged, and stops no renewal.
type CheckIns struct {
	clock          Clock
	log            *slog.Logger
	hint           Hint
	requests       chan checkInRequest
	configuredHost Member // the last argument of Use
	host           Member
	retry          *retryPolicy
	due            time.Duration // in elapsed time
}

// checkInRequest is the last that Use or Soon has asked for.
type checkInRequest struct {
	host Member
	soon bool
}

// NewCheckIns returns one that has no host yet.
func NewCheckIns(clock Clock, log *slog.Logger, hint Hint) *CheckIns {
	return &CheckIns{clock: clock, log: log, hint: hint, requests: make(chan checkInRequest, 1)}
}

// Use switches to the host of another configuration. Use and Soon are called by one goroutine.
func (c *CheckIns) Use(host Member) {
	c.configuredHost = host
	sendLatest(c.requests, checkInRequest{host: host})
}

// Soon has the host check in within a minute, unless it waits after a failure.
func (c *CheckIns) Soon() { sendLatest(c.requests, checkInRequest{c.configuredHost, true}) }

// Run checks in until ctx ends.
func (c *CheckIns) Run(ctx context.Context) {
	for ctx.Err() == nil {
		now, due := c.clock.Now(), c.clock.Now().Add(reconcileInterval)
		if c.host != nil {
			due = now.Add(c.due - c.clock.Elapsed())
		}
		if !due.After(now) {
			c.checkIn(ctx)
			continue
		}
		if req, received := waitOrReceive(ctx, c.clock, c.log, due, c.requests); received {
			c.handleRequest(req)
		}
	}
}

func (c *CheckIns) handleRequest(req checkInRequest) {
	if req.host != c.host {
		c.switchHost(req.host)
	}
	if req.soon && c.retry.lastError == "" {
		c.due = min(c.due, c.clock.Elapsed()+minAttemptInterval)
	}
}

// switchHost plans the first check-in of a host. Its secrets may have changed while it was off, or with
// its configuration, so it does not wait for them.
func (c *CheckIns) switchHost(host Member) {
	c.host, c.retry = host, newRetryPolicy("cannot check in with OpenBao", c.hint)
	if host.HasSecrets() {
		c.retry.delayCap = func() time.Duration { return secretsMinInterval + randomDuration(secretsJitter) }
		c.due = c.clock.Elapsed() + randomDuration(secretsJitter)
		return
	}
	c.schedule(min(checkInMinInterval, host.LastLogin().Add(checkInMinInterval).Sub(c.clock.Now())))
}

// schedule sets the next check-in to a random time after the rest.
func (c *CheckIns) schedule(minDelay time.Duration) {
	if c.due = c.clock.Elapsed(); c.host.HasSecrets() {
		c.due += c.retry.delayCap()
	} else {
		c.due += max(minDelay, checkInMinDelay) + randomDuration(checkInJitter)
	}
}

func randomDuration(limit time.Duration) time.Duration {
	return time.Duration(rand.Int64N(int64(limit))) //nolint:gosec // spreads logins, hides nothing
}

func (c *CheckIns) checkIn(ctx context.Context) {
	if c.host.LastLogin().IsZero() && !c.host.HasSecrets() { // its renewals say why
		c.schedule(0)
		return
	}
	if err := c.host.CheckIn(ctx); err != nil && ctx.Err() == nil {
		c.due = c.clock.Elapsed() + c.retry.recordFailure(c.log, err, 0)
		return
	}
	c.retry.reset()
	c.schedule(checkInMinInterval)
}
