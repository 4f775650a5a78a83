// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/util/errhint"
)

// TestReadyNotificationTimingAtBoot checks how long after the boot the daemon lets dependent
// services start.
func TestReadyNotificationTimingAtBoot(t *testing.T) {
	for name, tc := range map[string]struct {
		certAge       time.Duration // 0 means that no certificate is installed
		renewResult   func(time.Time) error
		renewDuration time.Duration
		hold          time.Duration
		want          time.Duration
	}{
		"valid and not due":                     {time.Hour, unreachableError, 0, time.Minute, 0},
		"urgent, OpenBao unreachable":           {17 * time.Hour, unreachableError, 20 * time.Second, time.Minute, 20 * time.Second},
		"urgent, renewed":                       {17 * time.Hour, nil, 5 * time.Second, time.Minute, 5 * time.Second},
		"urgent, OpenBao slow":                  {17 * time.Hour, unreachableError, 3 * time.Minute, time.Minute, time.Minute},
		"expired, OpenBao unreachable":          {25 * time.Hour, unreachableError, 20 * time.Second, time.Minute, time.Minute},
		"expired, renewed":                      {25 * time.Hour, nil, 5 * time.Second, time.Minute, 5 * time.Second},
		"not installed, refused":                {0, rejectedError, time.Second, 90 * time.Second, 90 * time.Second},
		"not installed, no hold":                {0, rejectedError, time.Second, 0, 0},
		"not installed, renewed at the 2nd try": {0, failOnceThenSucceed(), 0, 10 * time.Minute, -1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newFakeHost(t)
				start := time.Now()
				if tc.certAge > 0 {
					h.issuedAt = start.Add(-tc.certAge)
				}
				h.renewResult = func(now time.Time) error {
					time.Sleep(tc.renewDuration)
					if tc.renewResult == nil {
						return nil
					}
					return tc.renewResult(now)
				}
				var readyAfter time.Duration = -1
				h.runDaemon(Daemon{BootHold: tc.hold}, func() {
					for readyAfter < 0 && time.Since(start) < time.Hour {
						if h.supervisorLog() == "ready" {
							readyAfter = time.Since(start)
						}
						advanceTime(time.Second)
					}
				})
				switch {
				case tc.want >= 0 && readyAfter != tc.want:
					t.Errorf("ready after %s, not %s", readyAfter, tc.want)
				case tc.want < 0 && (readyAfter < time.Minute || readyAfter > 4*time.Minute):
					t.Errorf("ready after %s", readyAfter)
				}
			})
		})
	}
}

func failOnceThenSucceed() func(time.Time) error {
	calls := 0
	return func(now time.Time) error {
		calls++
		if calls == 1 {
			return unreachableError(now)
		}
		return nil
	}
}

func TestServicesStayHeldWhileCertificatesAreUnreadable(t *testing.T) {
	for statusErr, want := range map[error]bool{nil: true, io.EOF: false} {
		h := newFakeHost(t)
		h.issuedAt = time.Now().Add(-time.Hour)
		h.renewResult = unreachableError
		h.statusErr = statusErr
		d := &Daemon{Load: func() (Host, error) { return h, nil }, Clock: h, Supervisor: fakeSupervisor{h}, Log: slog.New(slog.DiscardHandler), Hint: errhint.Of}
		d.boot = &bootGate{supervisor: d.Supervisor, log: d.Log}
		d.reload() // a reload must not release the services either
		d.attemptRenewal(t.Context())
		if got := h.supervisorLog(); strings.Contains(got, "ready") != want {
			t.Errorf("with the error %v, systemd received %q", statusErr, got)
		}
	}
}

func TestDueRenewalWaitsAfterBootUntilItIsUrgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now().Add(-17 * time.Hour)
		h.slack = time.Hour
		wake := make(chan struct{})
		h.runDaemon(Daemon{BootHold: time.Minute, Wake: wake}, func() {
			if h.supervisorLog() != "ready" || len(h.attempts) != 0 {
				t.Errorf("attempts %v, notifications: %s", h.attempts, h.supervisorLog())
			}
			h.withLock(func() { h.earlyCause = "revoked" })
			wake <- struct{}{}
			synctest.Wait()
			if len(h.attempts) != 1 {
				t.Errorf("attempts %v after a revocation", h.attempts)
			}
		})
	})
}

func TestStartupDelayIsSpreadAndEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for slack, limit := range map[time.Duration]time.Duration{time.Hour: checkInJitter, time.Second: time.Second} {
			halves := map[time.Duration]bool{}
			for range 64 {
				d := Daemon{Clock: newFakeHost(t)}
				d.plan.Slack = slack
				delay := d.startupDelay()
				halves[delay/(limit/2)] = true
				advanceTime(delay)
				if left := d.startupDelay(); left != 0 {
					t.Fatalf("%s is left after the delay", left)
				}
			}
			if len(halves) != 2 || !halves[0] || !halves[1] {
				t.Errorf("the delays fall into these halves of %s: %v", limit, halves)
			}
		}
	})
}

func TestExpiredCertificateIsRetriedEveryFiveMinutes(t *testing.T) {
	for _, result := range []func(time.Time) error{unreachableError, rejectedError} {
		synctest.Test(t, func(t *testing.T) {
			h := newFakeHost(t)
			h.issuedAt = time.Now().Add(-25 * time.Hour)
			h.renewResult = result
			h.runDaemon(Daemon{}, func() { advanceTime(time.Hour) })
			if _, longest := h.attemptIntervals(); longest > 5*time.Minute || len(h.attempts) < 12 {
				t.Errorf("%d attempts, up to %s apart", len(h.attempts), longest)
			}
		})
	}
}
