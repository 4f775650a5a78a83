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
	next  chan Member // the last argument of Use; nil stands for Soon
	host  Member
	pace  *pace
	due   time.Duration // in elapsed time
}

// NewCheckIns returns one that has no host yet.
func NewCheckIns(clock Clock, log *slog.Logger, hint Hint) *CheckIns {
	return &CheckIns{clock: clock, log: log, hint: hint, next: make(chan Member, 1)}
}

// Use switches to the host of another configuration. Use and Soon are called by one goroutine.
func (c *CheckIns) Use(host Member) { tellLast(c.next, host) }

// Soon has the host check in within a minute, unless it waits after a failure.
func (c *CheckIns) Soon() {
	select {
	case c.next <- nil:
	default: // the next look asks again
	}
}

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
		switch host, told := await(ctx, c.clock, c.log, at, c.next); {
		case host != nil:
			c.host, c.pace = host, newPace("cannot check in with OpenBao", c.hint)
			c.plan(min(checkInEvery, host.LastLogin().Add(checkInEvery).Sub(c.clock.Now())))
		case told && c.host != nil && c.pace.said == "":
			c.due = min(c.due, c.clock.Elapsed()+atLeast)
		}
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
