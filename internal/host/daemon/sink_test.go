// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
)

var testSink = config.Sink{Role: "bao-agent", File: "/run/omen-agent/bao-agent.token"}

// fakeTokenSource is a TokenSource that records the time of each attempt.
type fakeTokenSource struct {
	*fakeHost
	sinks               []config.Sink
	origin              string
	cleanupCalls        int
	ttl                 time.Duration
	loginDuration       time.Duration
	loginResult         func(now time.Time) error
	mu                  sync.Mutex
	attempts            map[string][]time.Time // keyed by sink file
	tokenExpiry         map[string]time.Time   // keyed by sink file; unaffected by shiftClock
	maxTimeWithoutToken time.Duration          // longest time that a sink held an expired token
}

func newFakeTokenSource(t *testing.T, ttl time.Duration, sinks ...config.Sink) *fakeTokenSource {
	return &fakeTokenSource{fakeHost: newFakeHost(t), sinks: sinks, ttl: ttl, attempts: map[string][]time.Time{}, tokenExpiry: map[string]time.Time{}}
}

func (source *fakeTokenSource) Sinks() []config.Sink { return source.sinks }

func (source *fakeTokenSource) TokenOrigin() string { return source.origin }

func (source *fakeTokenSource) RemoveStaleTokens() { source.cleanupCalls++ }

func (source *fakeTokenSource) FillSink(_ context.Context, sink config.Sink) (*agent.SinkToken, error) {
	source.mu.Lock()
	defer source.mu.Unlock()
	start := time.Now()
	source.attempts[sink.File] = append(source.attempts[sink.File], start)
	time.Sleep(source.loginDuration)
	if source.loginResult != nil {
		if err := source.loginResult(start); err != nil {
			return nil, err
		}
	}
	if expiry, ok := source.tokenExpiry[sink.File]; ok {
		source.maxTimeWithoutToken = max(source.maxTimeWithoutToken, time.Since(expiry))
	}
	source.tokenExpiry[sink.File] = start.Add(source.ttl)
	return &agent.SinkToken{Role: sink.Role, File: sink.File, TTL: source.ttl}, nil
}

// runLoop runs a sink loop for the duration of fn and returns its log output. It must be called
// inside a synctest bubble.
func (source *fakeTokenSource) runLoop(fn func(s *SinkLoop)) (logOutput string) {
	source.t.Helper()
	var log bytes.Buffer
	ctx, stop := context.WithCancel(source.t.Context())
	s := NewSinkLoop(source, slog.New(slog.NewTextHandler(&log, nil)), testHint)
	s.SetHost(source)
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.Run(ctx)
	}()
	fn(s)
	stop()
	<-done
	return log.String()
}

// attemptCount returns how often the loop has tried to fill the sink.
func (source *fakeTokenSource) attemptCount(sink config.Sink) int {
	source.mu.Lock()
	defer source.mu.Unlock()
	return len(source.attempts[sink.File])
}

func (source *fakeTokenSource) intervalsFor(file string) (shortest, longest time.Duration) {
	h := fakeHost{attempts: source.attempts[file]}
	return h.attemptIntervals()
}

// The token in a sink must always have at least two fifths of its TTL left. Only the first write is
// logged.
func TestSinkTokenIsRefreshedBeforeExpiry(t *testing.T) {
	for _, ttl := range []time.Duration{2 * time.Minute, 5 * time.Minute, 15 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			source := newFakeTokenSource(t, ttl, testSink)
			source.loginDuration = 3 * time.Second
			logOutput := source.runLoop(func(*SinkLoop) { advanceTime(24 * time.Hour) })
			shortest, longest := source.intervalsFor(testSink.File)
			if float64(longest) > 0.6*float64(ttl) || shortest < time.Minute || float64(shortest) < 0.45*float64(ttl) {
				t.Errorf("ttl %s: replaced after %s to %s", ttl, shortest, longest)
			}
			if logCount := strings.Count(logOutput, "token written"); logCount != 1 || strings.Contains(logOutput, "WARN") {
				t.Errorf("logged %d times:\n%s", logCount, logOutput)
			}
		})
	}
}

// If the role's TTL is too short for a timely refresh, the loop warns once and still logs in at
// most once a minute.
func TestSinkTokenRefreshIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newFakeTokenSource(t, 30*time.Second, testSink)
		logOutput := source.runLoop(func(*SinkLoop) { advanceTime(time.Hour) })
		if shortest, _ := source.intervalsFor(testSink.File); shortest < time.Minute {
			t.Errorf("retried after %s", shortest)
		}
		if logCount := strings.Count(logOutput, "needs a longer token_ttl"); logCount != 1 {
			t.Errorf("logged %d times:\n%s", logCount, logOutput)
		}
	})
}

// During a one-hour outage, the loop retries with backoff and logs the failure once. It recovers
// soon afterwards.
func TestSinkRecoversAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newFakeTokenSource(t, 15*time.Minute, testSink)
		start := time.Now()
		source.loginResult = func(now time.Time) error {
			if elapsed := now.Sub(start); elapsed > time.Minute && elapsed < time.Hour {
				return unreachableError(now)
			}
			return nil
		}
		logOutput := source.runLoop(func(*SinkLoop) { advanceTime(3 * time.Hour) })
		if shortest, longest := source.intervalsFor(testSink.File); shortest < time.Minute || longest > 31*time.Minute {
			t.Errorf("retried after %s to %s", shortest, longest)
		}
		if source.maxTimeWithoutToken > 80*time.Minute || source.maxTimeWithoutToken < 40*time.Minute {
			t.Errorf("no good token for %s", source.maxTimeWithoutToken)
		}
		if failed, written := strings.Count(logOutput, "cannot refresh the token"), strings.Count(logOutput, "token written"); failed != 1 || written != 2 {
			t.Errorf("logged %d and %d times:\n%s", failed, written, logOutput)
		}
	})
}

// A permanent rejection is retried every hour and logged once. Other sinks are unaffected.
func TestRejectedSinkLoginIsRetriedHourly(t *testing.T) {
	other := config.Sink{Role: "backup", File: "/run/omen-agent/backup.token"}
	synctest.Test(t, func(t *testing.T) {
		source := newFakeTokenSource(t, 15*time.Minute, testSink, other)
		host := rejectingTokenSource{source, testSink.File}
		logOutput := source.runLoop(func(s *SinkLoop) {
			s.SetHost(host)
			advanceTime(10 * time.Hour)
		})
		if shortest, _ := source.intervalsFor(other.File); shortest > 9*time.Minute || len(source.attempts[other.File]) < 60 {
			t.Errorf("the other sink was written %d times, %s apart", len(source.attempts[other.File]), shortest)
		}
		if logCount := strings.Count(logOutput, "refused the request; an operator"); logCount != 1 {
			t.Errorf("logged %d times:\n%s", logCount, logOutput)
		}
		if shortest, longest := source.intervalsFor("no " + testSink.File); shortest != time.Hour || longest != time.Hour {
			t.Errorf("retried after %s to %s", shortest, longest)
		}
	})
}

// rejectingTokenSource is a fakeTokenSource that rejects the login for one sink file.
type rejectingTokenSource struct {
	*fakeTokenSource
	file string
}

func (r rejectingTokenSource) FillSink(ctx context.Context, sink config.Sink) (*agent.SinkToken, error) {
	if sink.File == r.file {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.attempts["no "+sink.File] = append(r.attempts["no "+sink.File], time.Now())
		return nil, rejectedError(time.Now())
	}
	return r.fakeTokenSource.FillSink(ctx, sink)
}

// After a reload, the loop fills added sinks, drops removed sinks, and keeps the schedule of
// unchanged sinks.
func TestSinksFollowConfigReload(t *testing.T) {
	removedSink := testSink
	unchangedSink := config.Sink{Role: "backup", File: "/run/omen-agent/backup.token"}
	addedSink := config.Sink{Role: "scripts", File: "/run/omen-agent/scripts.token"}
	sinkWithNewOwner := config.Sink{Role: "backup", File: unchangedSink.File, Owner: "backup"}
	synctest.Test(t, func(t *testing.T) {
		source := newFakeTokenSource(t, 15*time.Minute, removedSink, unchangedSink)
		source.runLoop(func(s *SinkLoop) {
			advanceTime(30 * time.Second)
			next := newFakeTokenSource(t, 15*time.Minute, unchangedSink, addedSink)
			s.SetHost(next)
			advanceTime(time.Second)
			if next.attemptCount(unchangedSink) != 0 || next.attemptCount(addedSink) != 1 {
				t.Errorf("%d and %d attempts", next.attemptCount(unchangedSink), next.attemptCount(addedSink))
			}
			last := newFakeTokenSource(t, 15*time.Minute, sinkWithNewOwner)
			s.SetHost(last)
			advanceTime(time.Second)
			if last.attemptCount(sinkWithNewOwner) != 0 {
				t.Error("the same file twice within a minute")
			}
			advanceTime(time.Minute)
			if last.attemptCount(sinkWithNewOwner) != 1 || source.attemptCount(removedSink) != 1 || last.cleanupCalls != 1 {
				t.Errorf("%d and %d attempts, dropped %d times", last.attemptCount(sinkWithNewOwner), source.attemptCount(removedSink), last.cleanupCalls)
			}
			correctedSource := newFakeTokenSource(t, 15*time.Minute, config.Sink{Role: "another", File: unchangedSink.File})
			s.SetHost(rejectingTokenSource{newFakeTokenSource(t, 0, unchangedSink), unchangedSink.File})
			advanceTime(2 * time.Minute)
			s.SetHost(correctedSource)
			advanceTime(time.Minute)
			if correctedSource.attemptCount(unchangedSink) != 1 {
				t.Error("a corrected sink was not retried within a minute")
			}
			otherServer := newFakeTokenSource(t, 15*time.Minute, sinkWithNewOwner)
			otherServer.origin = "another OpenBao"
			s.SetHost(otherServer)
			advanceTime(time.Minute)
			if otherServer.attemptCount(sinkWithNewOwner) != 1 {
				t.Error("a token of another OpenBao is kept")
			}
		})
	})
}

func TestSinkTokenStaysValidAcrossClockJumps(t *testing.T) {
	for _, shift := range []time.Duration{-365 * 24 * time.Hour, 365 * 24 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			source := newFakeTokenSource(t, 15*time.Minute, testSink)
			source.runLoop(func(*SinkLoop) {
				advanceTime(time.Minute)
				source.shiftClock(shift)
				advanceTime(time.Second)
				if n := source.attemptCount(testSink); shift > 0 && n != 2 {
					t.Errorf("%d attempts after the machine slept for %s", n, shift)
				}
				advanceTime(time.Hour)
			})
			if shortest, longest := source.intervalsFor(testSink.File); longest > 9*time.Minute || shortest < time.Minute || source.maxTimeWithoutToken > 0 {
				t.Errorf("clock set by %s: replaced after %s to %s, none for %s", shift, shortest, longest, source.maxTimeWithoutToken)
			}
		})
	}
}

func TestNoLoginWithoutSinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newFakeTokenSource(t, time.Minute)
		if logOutput := source.runLoop(func(*SinkLoop) { advanceTime(24 * time.Hour) }); logOutput != "" || len(source.attempts) > 0 {
			t.Error(fmt.Sprint(logOutput, source.attempts))
		}
	})
}
