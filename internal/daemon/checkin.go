// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"
)

// Member is a host that checks in with OpenBao; an [agent.Agent] is one.
type Member interface {
	// LastLogin returns when it last logged in; zero before its first renewal.
	LastLogin() time.Time
	// CheckIn reads the names of its certificates and sends its report, with one login.
	CheckIn(ctx context.Context) error
}

// When a host checks in. The look that finds new names comes up to ten minutes later, so that
// names count within the hour.
const (
	checkInEvery  = 35 * time.Minute
	checkInSpread = 13 * time.Minute
	checkInFirst  = 5 * time.Minute // hosts that start together do not ask together
)

// CheckIns has a host check in every hour, beside the renewals of a [Daemon]. A failure is logged,
// and stops no renewal.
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
		c.host, c.pace = wish.host, newPace("cannot check in with OpenBao", c.hint)
		c.plan(min(checkInEvery, c.host.LastLogin().Add(checkInEvery).Sub(c.clock.Now())))
	}
	if wish.soon && c.pace.said == "" {
		c.due = min(c.due, c.clock.Elapsed()+atLeast)
	}
}

// plan sets the next check-in to a random time after the rest.
func (c *CheckIns) plan(rest time.Duration) {
	spread := time.Duration(rand.Int64N(int64(checkInSpread))) //nolint:gosec // spreads logins, hides nothing
	c.due = c.clock.Elapsed() + max(rest, checkInFirst) + spread
}

func (c *CheckIns) checkIn(ctx context.Context) {
	if c.host.LastLogin().IsZero() { // its renewals say why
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
