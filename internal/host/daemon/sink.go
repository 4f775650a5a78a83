// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
)

// TokenSource obtains OpenBao tokens for other programs. [agent.Agent] implements it.
type TokenSource interface {
	// Sinks returns the configured token sinks.
	Sinks() []config.Sink
	// TokenOrigin identifies the server and mount that issue the tokens. If it changes, all tokens
	// must be replaced.
	TokenOrigin() string
	// RemoveStaleTokens deletes the token files of sinks that are no longer configured.
	RemoveStaleTokens()
	// FillSink obtains a token and writes it to the sink's file.
	FillSink(ctx context.Context, sink config.Sink) (*agent.SinkToken, error)
}

// A token is refreshed at a random point between refreshMinFraction and refreshMaxFraction of its
// TTL. That is before "bao agent" rereads the file, after two thirds of the TTL.
const (
	refreshMinFraction      = 0.45
	refreshMaxFraction      = 0.55
	refreshDeadlineFraction = 0.6 // fraction of the TTL by which the refresh should be complete
)

// SinkLoop refreshes the tokens that other programs read from sink files. It runs concurrently with
// a [Daemon] and uses the same retry policy. Failures are logged and never block a renewal.
type SinkLoop struct {
	clock       Clock
	log         *slog.Logger
	hint        HintFunc
	hostUpdates chan TokenSource // delivers the token source from the most recent SetHost call
	host        TokenSource
	states      []*sinkState
}

// NewSinkLoop returns a loop that is idle until SetHost is called.
func NewSinkLoop(clock Clock, log *slog.Logger, hint HintFunc) *SinkLoop {
	return &SinkLoop{clock: clock, log: log, hint: hint, hostUpdates: make(chan TokenSource, 1)}
}

// SetHost switches to the sinks of a new configuration. Only one goroutine may call it.
func (s *SinkLoop) SetHost(host TokenSource) {
	sendLatest(s.hostUpdates, host)
}

// sinkState holds the refresh schedule of one sink.
type sinkState struct {
	sink       config.Sink
	retry      *retryPolicy
	expiry     time.Time     // expiry of the current token, on the wall clock
	dueWall    time.Time     // refresh time on the wall clock
	dueElapsed time.Duration // refresh time by Clock.Elapsed, in case the wall clock is set back
	notBefore  time.Duration // earliest start of the next attempt, as measured by Clock.Elapsed
}

// nextAttempt returns when to refresh the token. That is the earlier of dueWall and dueElapsed, but
// not before notBefore.
func (state *sinkState) nextAttempt(clock Clock) time.Time {
	now := clock.Now()
	elapsed := clock.Elapsed()
	due := earliest(state.dueWall, now.Add(state.dueElapsed-elapsed))
	return latest(due, now.Add(state.notBefore-elapsed))
}

// Run refreshes tokens until ctx is canceled.
func (s *SinkLoop) Run(ctx context.Context) {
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

// nextDue returns the sink that is due first and its due time. If there are no sinks, it returns
// nil and a time reconcileInterval from now.
func (s *SinkLoop) nextDue(now time.Time) (next *sinkState, at time.Time) {
	at = now.Add(reconcileInterval)
	for _, state := range s.states {
		if due := state.nextAttempt(s.clock); next == nil || due.Before(at) {
			next, at = state, due
		}
	}
	return next, at
}

// wait blocks until the given time or until a new configuration arrives.
func (s *SinkLoop) wait(ctx context.Context, at time.Time) {
	if host, received := waitOrReceive(ctx, s.clock, s.log, at, s.hostUpdates); received {
		s.switchHost(host)
	}
}

// switchHost applies a new configuration. An unchanged sink keeps its schedule.
func (s *SinkLoop) switchHost(host TokenSource) {
	previous := s.states
	originChanged := s.host != nil && s.host.TokenOrigin() != host.TokenOrigin()
	host.RemoveStaleTokens()
	s.host = host
	s.states = nil
	for _, sink := range host.Sinks() {
		state := &sinkState{sink: sink}
		for _, old := range previous {
			if old.sink == sink && !originChanged {
				// Shorten any backoff, because the operator may have fixed the cause of a
				// rejection.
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

// refreshToken replaces the token of one sink and schedules the next refresh.
func (s *SinkLoop) refreshToken(ctx context.Context, state *sinkState) {
	start := s.clock.Elapsed()
	log := s.log.With("sink", state.sink.File, "role", state.sink.Role)
	token, err := s.host.FillSink(ctx, state.sink)
	now := s.clock.Now().Round(0) // strip the monotonic reading
	switch {
	case err != nil && ctx.Err() != nil:
		return
	case err != nil:
		failedAt := s.clock.Elapsed()
		delay := state.retry.recordFailure(log, err, state.expiry.Sub(now))
		state.notBefore = max(start+minAttemptInterval, failedAt+delay)
		state.dueWall = time.Time{}
		state.dueElapsed = 0
		return
	}
	s.logTokenWritten(log, state, token)
	state.retry.reset()
	fraction := refreshMinFraction + (refreshMaxFraction-refreshMinFraction)*rand.Float64() //nolint:gosec // jitter needs no cryptographic randomness
	loginTime := s.clock.Elapsed() - start
	refreshAfter := time.Duration(float64(token.TTL) * fraction)
	state.expiry = now.Add(token.TTL - loginTime)
	state.dueWall = now.Add(refreshAfter - loginTime)
	state.dueElapsed = start + refreshAfter
	state.notBefore = start + minAttemptInterval
}

// logTokenWritten logs a token refresh. It uses the info level only for the first token and after a
// failure. For the first token, it also warns if the TTL is too short for a timely refresh.
func (s *SinkLoop) logTokenWritten(log *slog.Logger, state *sinkState, token *agent.SinkToken) {
	level := slog.LevelDebug
	if state.expiry.IsZero() || state.retry.lastError != "" {
		level = slog.LevelInfo
	}
	log.Log(context.Background(), level, "token written", "ttl", token.TTL, "until", token.Until)
	if state.expiry.IsZero() && time.Duration(float64(token.TTL)*refreshDeadlineFraction) < minAttemptInterval {
		log.Warn("the token's lifetime is too short to refresh it before it expires", "ttl", token.TTL,
			"remedy", "the role "+state.sink.Role+" needs a longer token_ttl, such as 15m")
	}
}
