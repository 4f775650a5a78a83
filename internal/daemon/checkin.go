// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"
)

// Namer reads which names certificates may have; an [agent.Agent] does.
type Namer interface {
	// NamesRead is when it did so last; zero where no certificate is to be asked about.
	NamesRead() time.Time
	// ReadNames asks OpenBao, by one login.
	ReadNames(ctx context.Context) error
}

// When names are read again. The look that finds more than is installed comes up to ten
// minutes later, so that names count within the hour.
const (
	readAgain   = 35 * time.Minute
	readSpread  = 13 * time.Minute
	readOverdue = 5 * time.Minute // hosts that start together do not ask together
)

// Names has the names of certificates read every hour, beside the renewals of a [Daemon].
// What fails here is logged, and stops no renewal.
type Names struct {
	clock Clock
	log   *slog.Logger
	hint  Hint
	next  chan Namer // what Use was called with last
	host  Namer
	pace  *pace
	due   time.Duration // in elapsed time
}

// NewNames makes one that has nothing to read yet.
func NewNames(clock Clock, log *slog.Logger, hint Hint) *Names {
	return &Names{clock: clock, log: log, hint: hint, next: make(chan Namer, 1)}
}

// Use has the names of a configuration read from now on. It is called by one goroutine.
func (n *Names) Use(host Namer) {
	tellLast(n.next, host)
}

// Run reads them until ctx ends.
func (n *Names) Run(ctx context.Context) {
	for ctx.Err() == nil {
		now, at := n.clock.Now(), n.clock.Now().Add(lookAgain)
		if n.host != nil {
			at = now.Add(n.due - n.clock.Elapsed())
		}
		if !at.After(now) {
			n.read(ctx)
			continue
		}
		if host, told := await(ctx, n.clock, n.log, at, n.next); told {
			n.host, n.pace = host, newPace("cannot read the names in PKI roles", n.hint)
			n.plan()
		}
	}
}

// plan says when to read again.
func (n *Names) plan() {
	rest := readOverdue
	if last := n.host.NamesRead(); !last.IsZero() {
		rest = max(rest, min(readAgain, last.Add(readAgain).Sub(n.clock.Now())))
	}
	spread := time.Duration(rand.Int64N(int64(readSpread))) //nolint:gosec // spreads logins, hides nothing
	n.due = n.clock.Elapsed() + rest + spread
}

func (n *Names) read(ctx context.Context) {
	if n.host.NamesRead().IsZero() { // nothing to ask about, or not before the first renewal
		n.plan()
		return
	}
	if err := n.host.ReadNames(ctx); err != nil && ctx.Err() == nil {
		n.due = n.clock.Elapsed() + n.pace.failed(n.log, err, 0)
		return
	}
	n.pace.succeeded()
	n.plan()
}
