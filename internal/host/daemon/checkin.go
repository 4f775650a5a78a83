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
	checkInEvery  = 35 * time.Minute
	checkInSpread = report.CheckInInterval - checkInEvery
	checkInFirst  = 5 * time.Minute // hosts that start together do not ask together
)

// When a host with secrets checks in: a new value, or a quarantine, counts within ten minutes.
const (
	secretsEvery  = 8 * time.Minute
	secretsSpread = report.SecretsCheckInInterval - secretsEvery
)

// CheckIns has a host check in every hour, or with secrets every ten minutes, beside the renewals
// of a [Daemon]. A failure is logged, and stops no renewal.
type CheckIns struct {
	clock Clock
	log   *slog.Logger
	hint  Hint
	next  chan checkInWish
	used  Member // the last argument of Use
	host  Member
	pace  *pace
	due   time.Duration // in elapsed time
}

// checkInWish is the last that Use or Soon has asked for.
type checkInWish struct {
	host Member
	soon bool
}

// NewCheckIns returns one that has no host yet.
func NewCheckIns(clock Clock, log *slog.Logger, hint Hint) *CheckIns {
	return &CheckIns{clock: clock, log: log, hint: hint, next: make(chan checkInWish, 1)}
}

// Use switches to the host of another configuration. Use and Soon are called by one goroutine.
func (c *CheckIns) Use(host Member) {
	c.used = host
	tellLast(c.next, checkInWish{host: host})
}

// Soon has the host check in within a minute, unless it waits after a failure.
func (c *CheckIns) Soon() { tellLast(c.next, checkInWish{c.used, true}) }

// Run checks in until ctx ends.
func (c *CheckIns) Run(ctx context.Context) {
	for ctx.Err() == nil {
		now, at := c.clock.Now(), c.clock.Now().Add(lookAgain)
		if c.host != nil {
			at = now.Add(c.due - c.clock.Elapsed())
		}
		if !at.After(now) {
			c.checkIn(ctx)
			continue
		}
		if wish, told := await(ctx, c.clock, c.log, at, c.next); told {
			c.take(wish)
		}
	}
}

func (c *CheckIns) take(wish checkInWish) {
	if wish.host != c.host {
		c.begin(wish.host)
	}
	if wish.soon && c.pace.said == "" {
		c.due = min(c.due, c.clock.Elapsed()+atLeast)
	}
}

// begin plans the first check-in of a host. Its secrets may have changed while it was off, or with
// its configuration, so it does not wait for them.
func (c *CheckIns) begin(host Member) {
	c.host, c.pace = host, newPace("cannot check in with OpenBao", c.hint)
	if host.HasSecrets() {
		c.pace.longest = func() time.Duration { return secretsEvery + upTo(secretsSpread) }
		c.due = c.clock.Elapsed() + upTo(secretsSpread)
		return
	}
	c.plan(min(checkInEvery, host.LastLogin().Add(checkInEvery).Sub(c.clock.Now())))
}

// plan sets the next check-in to a random time after the rest.
func (c *CheckIns) plan(rest time.Duration) {
	if c.due = c.clock.Elapsed(); c.host.HasSecrets() {
		c.due += c.pace.longest()
	} else {
		c.due += max(rest, checkInFirst) + upTo(checkInSpread)
	}
}

func upTo(spread time.Duration) time.Duration {
	return time.Duration(rand.Int64N(int64(spread))) //nolint:gosec // spreads logins, hides nothing
}

func (c *CheckIns) checkIn(ctx context.Context) {
	if c.host.LastLogin().IsZero() && !c.host.HasSecrets() { // its renewals say why
		c.plan(0)
		return
	}
	if err := c.host.CheckIn(ctx); err != nil && ctx.Err() == nil {
		c.due = c.clock.Elapsed() + c.pace.failed(c.log, err, 0)
		return
	}
	c.pace.succeeded()
	c.plan(checkInEvery)
}
