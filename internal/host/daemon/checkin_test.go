// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

// fakeCheckInClient is a CheckInClient that records the time of each check-in.
type fakeCheckInClient struct {
	*fakeHost
	lastLogin  time.Time
	checkIns   []time.Time
	checkInErr error

	hasSecrets    bool
	awaitsRenewal bool
}

func (client *fakeCheckInClient) AwaitsRenewal() bool { return client.awaitsRenewal }

func (client *fakeCheckInClient) HasSecrets() bool { return client.hasSecrets }

func (client *fakeCheckInClient) LastLogin() time.Time { return client.lastLogin }

func (client *fakeCheckInClient) CheckIn(context.Context) error {
	client.checkIns = append(client.checkIns, time.Now())
	if client.checkInErr == nil {
		client.lastLogin = client.Now()
	}
	return client.checkInErr
}

// runLoop runs a check-in loop for the duration of fn and returns its log output. It must be called
// inside a synctest bubble.
func (client *fakeCheckInClient) runLoop(fn func(*CheckInLoop)) (logOutput string) {
	var log bytes.Buffer
	ctx, stop := context.WithCancel(client.t.Context())
	loop := NewCheckInLoop(client, slog.New(slog.NewTextHandler(&log, nil)), testHint)
	loop.SetHost(client)
	done := make(chan struct{})
	go func() {
		defer close(done)
		loop.Run(ctx)
	}()
	synctest.Wait()
	fn(loop)
	stop()
	<-done
	return log.String()
}

// Check-ins must be frequent enough that a change to a PKI role's names takes effect within an
// hour. Jitter must keep hosts from checking in at the same time.
func TestCheckInRunsHourlyWithJitter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &fakeCheckInClient{fakeHost: newFakeHost(t), lastLogin: time.Now()}
		client.runLoop(func(*CheckInLoop) { advanceTime(10 * 24 * time.Hour) })
		shortest, longest := time.Hour, time.Duration(0)
		for i := 1; i < len(client.checkIns); i++ {
			gap := client.checkIns[i].Sub(client.checkIns[i-1])
			shortest, longest = min(shortest, gap), max(longest, gap)
		}
		if len(client.checkIns) < 10*24 || shortest < 30*time.Minute || longest > time.Hour-reconcileInterval || longest-shortest < 5*time.Minute {
			t.Errorf("%d times, %s to %s apart", len(client.checkIns), shortest, longest)
		}
	})
}

func TestCheckInsContinueAfterLossOfStatusFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &fakeCheckInClient{fakeHost: newFakeHost(t)}
		client.runLoop(func(*CheckInLoop) { advanceTime(time.Hour) })
		if len(client.checkIns) == 0 {
			t.Error("the host has not checked in")
		}
	})
}

// A host whose first renewal has not succeeded has nothing to read or report.
func TestNoCheckInBeforeFirstRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &fakeCheckInClient{fakeHost: newFakeHost(t), awaitsRenewal: true}
		client.runLoop(func(loop *CheckInLoop) {
			advanceTime(5 * time.Hour)
			if len(client.checkIns) != 0 {
				t.Errorf("read at %v", client.checkIns)
			}
			next := &fakeCheckInClient{fakeHost: client.fakeHost, lastLogin: time.Now().Add(-48 * time.Hour)}
			loop.SetHost(next)
			advanceTime(20 * time.Minute)
			if len(next.checkIns) != 1 {
				t.Errorf("after two days, and another configuration: %d times", len(next.checkIns))
			}
		})
	})
}

// A failing check-in is logged once and retried with backoff, even if the wall clock is set back.
func TestFailedCheckInIsRetriedWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &fakeCheckInClient{fakeHost: newFakeHost(t), lastLogin: time.Now(), checkInErr: errors.New("no answer")}
		logOutput := client.runLoop(func(*CheckInLoop) {
			advanceTime(2 * time.Hour)
			client.shiftClock(-24 * time.Hour)
			advanceTime(22 * time.Hour)
		})
		if n := len(client.checkIns); n < 24 || n > 24*60 || strings.Count(logOutput, "cannot check in with OpenBao") != 1 {
			t.Errorf("%d times:\n%s", n, logOutput)
		}
	})
}

// RequestSoon triggers a check-in within a minute, but must not cut short the backoff after a
// failure.
func TestRequestSoonRespectsBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &fakeCheckInClient{fakeHost: newFakeHost(t), lastLogin: time.Now(), checkInErr: rejectedError(time.Now())}
		client.runLoop(func(c *CheckInLoop) {
			for range 2 {
				c.RequestSoon()
				advanceTime(minAttemptInterval + time.Second)
				if len(client.checkIns) != 1 {
					t.Errorf("checked in at %v", client.checkIns)
				}
			}
			client.lastLogin = time.Now()
			c.RequestSoon()
			advanceTime(requestJitter)
			if len(client.checkIns) != 2 {
				t.Errorf("after a successful renewal: checked in at %v", client.checkIns)
			}
		})
	})
}

func TestFaultOfServiceIsCheckedEveryMinute(t *testing.T) {
	for kind, want := range map[agent.AlarmKind]time.Duration{agent.AlarmNotServed: time.Minute, agent.AlarmCAExpiry: reconcileInterval} {
		state := &agent.State{Status: &agent.Status{Alarms: []agent.Alarm{{Kind: kind, Level: alarm.Warning}}}}
		if got := intervalAfter(state, nil); got != want {
			t.Errorf("%s: got %s", kind, got)
		}
	}
}

// The ten-minute schedule applies from the start, even before the first successful renewal, and
// regardless of errors.
func TestCheckInIntervalWithSecrets(t *testing.T) {
	for name, tc := range map[string]struct {
		checkInErr error
		shortest   time.Duration
	}{"read": {nil, 8 * time.Minute}, "refused": {rejectedError(time.Now()), 8 * time.Minute}, "away": {errors.New("no answer"), time.Minute}} {
		synctest.Test(t, func(t *testing.T) {
			client := &fakeCheckInClient{fakeHost: newFakeHost(t), hasSecrets: true, checkInErr: tc.checkInErr}
			start := time.Now()
			client.runLoop(func(*CheckInLoop) { advanceTime(24 * time.Hour) })
			shortest, longest := time.Hour, time.Duration(0)
			for i := 1; i < len(client.checkIns); i++ {
				gap := client.checkIns[i].Sub(client.checkIns[i-1])
				shortest, longest = min(shortest, gap), max(longest, gap)
			}
			if first := client.checkIns[0].Sub(start); first > 2*time.Minute || shortest < tc.shortest || longest > 10*time.Minute || longest-shortest < time.Minute {
				t.Errorf("%s: first after %s, then %s to %s apart", name, first, shortest, longest)
			}
		})
	}
}
