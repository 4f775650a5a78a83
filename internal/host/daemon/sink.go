// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/termsafe"
)

// Tokens gets tokens for other programs; an [agent.Agent] does.
type Tokens interface {
	// Sinks says which.
	Sinks() []config.Sink
	// Origin says where they come from: one from another server or mount is another token.
	Origin() string
	// DropOldTokens removes those that were configured and are not any more.
	DropOldTokens()
	// Fill gets one and writes it.
	Fill(ctx context.Context, sink config.Sink) (*agent.Filled, error)
}

// When a token is replaced, as a share of its life. bao agent reads the file again when
// two thirds are over.
const (
	refreshMinFraction      = 0.45
	refreshMaxFraction      = 0.55
	refreshDeadlineFraction = 0.6 // at the latest, if all goes well
)

// Sinks keeps tokens for other programs fresh, beside the renewals of a [Daemon] and at
// their pace. What fails here is logged, and stops no renewal.
type Sinks struct {
	clock       Clock
	log         *slog.Logger
	hint        Hint
	hostUpdates chan Tokens // what Use was called with last
	host        Tokens
	states      []*sinkState
}

// NewSinks makes one that keeps nothing yet.
func NewSinks(clock Clock, log *slog.Logger, hint Hint) *Sinks {
	return &Sinks{clock: clock, log: log, hint: hint, hostUpdates: make(chan Tokens, 1)}
}

// Use has the sinks of a configuration kept from now on. It is called by one goroutine.
func (s *Sinks) Use(host Tokens) {
	sendLatest(s.hostUpdates, host)
}

// sinkState is one sink, and when its token has to be replaced.
type sinkState struct {
	sink       config.Sink
	retry      *retryPolicy
	expiry     time.Time     // the end of the token that is there, by the clock
	dueWall    time.Time     // by the clock
	dueElapsed time.Duration // the same in elapsed time: the clock may be set back
	notBefore  time.Duration // when the next attempt may begin, in elapsed time
}

// nextAttempt is when the next attempt begins.
func (state *sinkState) nextAttempt(clock Clock) time.Time {
	now, elapsed := clock.Now(), clock.Elapsed()
	due := earliest(state.dueWall, now.Add(state.dueElapsed-elapsed))
	return latest(due, now.Add(state.notBefore-elapsed))
}

// Run keeps the sinks until ctx ends.
func (s *Sinks) Run(ctx context.Context) {
	for ctx.Err() == nil {
		now := s.clock.Now()
		first, at := s.nextDue(now)
		if first != nil && !at.After(now) {
			s.refreshToken(ctx, first)
			continue
		}
		s.wait(ctx, at)
	}
}

// nextDue returns the sink that is due first, and when. Without sinks it returns the next look.
func (s *Sinks) nextDue(now time.Time) (next *sinkState, at time.Time) {
	at = now.Add(reconcileInterval)
	for _, state := range s.states {
		if due := state.nextAttempt(s.clock); next == nil || due.Before(at) {
			next, at = state, due
		}
	}
	return next, at
}

// wait waits for the time, or for another configuration.
func (s *Sinks) wait(ctx context.Context, at time.Time) {
	if host, received := waitOrReceive(ctx, s.clock, s.log, at, s.hostUpdates); received {
		s.switchHost(host)
	}
}

// switchHost switches to another configuration. An unchanged sink keeps its time.
func (s *Sinks) switchHost(host Tokens) {
	previous := s.states
	originChanged := s.host != nil && s.host.Origin() != host.Origin()
	host.DropOldTokens()
	s.host, s.states = host, nil
	for _, sink := range host.Sinks() {
		state := &sinkState{sink: sink}
		for _, old := range previous {
			if old.sink == sink && !originChanged {
				// The cause of a refusal may have been removed.
				state = old
				state.notBefore = min(state.notBefore, s.clock.Elapsed()+minAttemptInterval)
			} else if old.sink.File == sink.File {
				state.notBefore = min(old.notBefore, s.clock.Elapsed()+minAttemptInterval)
			}
		}
		state.retry = newRetryPolicy(msgTokenRefreshFailed, s.hint)
		s.states = append(s.states, state)
	}
}

// refreshToken replaces one token, and says when that has to be done again.
func (s *Sinks) refreshToken(ctx context.Context, state *sinkState) {
	start := s.clock.Elapsed()
	log := s.log.With("sink", state.sink.File, "role", state.sink.Role)
	token, err := s.host.Fill(ctx, state.sink)
	now := s.clock.Now().Round(0) // by the clock alone
	switch {
	case err != nil && ctx.Err() != nil:
		return
	case err != nil:
		state.notBefore = max(start+minAttemptInterval, s.clock.Elapsed()+state.retry.recordFailure(log, err, state.expiry.Sub(now)))
		state.dueWall, state.dueElapsed = time.Time{}, 0
		return
	}
	s.logTokenWritten(log, state, token)
	state.retry.reset()
	fraction := refreshMinFraction + (refreshMaxFraction-refreshMinFraction)*rand.Float64() //nolint:gosec // spreads logins, hides nothing
	loginTime := s.clock.Elapsed() - start
	refreshAfter := time.Duration(float64(token.TTL) * fraction)
	state.expiry, state.dueWall, state.dueElapsed = now.Add(token.TTL-loginTime), now.Add(refreshAfter-loginTime), start+refreshAfter
	state.notBefore = start + minAttemptInterval
}

// logTokenWritten logs once that a token was written, and that it expires too soon to be replaced in time.
func (s *Sinks) logTokenWritten(log *slog.Logger, state *sinkState, token *agent.Filled) {
	level := slog.LevelDebug
	if state.expiry.IsZero() || state.retry.lastError != "" {
		level = slog.LevelInfo
	}
	log.Log(context.Background(), level, "token written", "ttl", token.TTL, "until", token.Until)
	if state.expiry.IsZero() && time.Duration(float64(token.TTL)*refreshDeadlineFraction) < minAttemptInterval {
		log.Warn("the lifetime of the token is too short to replace it in time", "ttl", token.TTL,
			"remedy", termsafe.Command("bao", "write", "auth/tpm/role/"+state.sink.Role, "token_ttl=15m"))
	}
}
