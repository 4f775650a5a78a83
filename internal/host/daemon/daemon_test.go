// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
)

func unreachableError(time.Time) error {
	return &agent.StepError{Step: agent.StepChallenge, Err: &bao.Error{Op: "challenge", Kind: bao.KindUnreachable, Message: "no route"}}
}

func rejectedError(time.Time) error {
	return &agent.StepError{Step: agent.StepLogin, Err: &bao.Error{Op: "login", Kind: bao.KindRefused, Status: 403, Rule: attest.RuleHostUnknown}}
}

// An unattended daemon renews after two thirds of each lifetime, and makes no attempts in between.
func TestRenewsWhenDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now()
		h.runDaemon(Daemon{}, func() { advanceTime(5 * 16 * time.Hour) })
		if shortest, longest := h.attemptIntervals(); len(h.attempts) != 5 || shortest != 16*time.Hour || longest != 16*time.Hour {
			t.Errorf("%d attempts, %s to %s apart", len(h.attempts), shortest, longest)
		}
	})
}

// The server can request an earlier renewal, but never more often than once a minute.
func TestServerRequestedRenewalsAreRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.renewWithin = time.Second
		h.runDaemon(Daemon{}, func() { advanceTime(time.Hour) })
		if shortest, _ := h.attemptIntervals(); shortest < time.Minute || len(h.attempts) < 60 {
			t.Errorf("%d attempts, %s apart", len(h.attempts), shortest)
		}
	})
}

// OpenBao is unreachable for 12 hours while the host has a 24-hour certificate. The daemon must
// retry with backoff, log the error once, and renew soon after the outage.
func TestRenewalResumesAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now().Add(-15 * time.Hour)
		outageEnd := time.Now().Add(12 * time.Hour)
		h.renewResult = func(now time.Time) error {
			if now.Before(outageEnd) {
				return unreachableError(now)
			}
			return nil
		}
		h.runDaemon(Daemon{BootHold: time.Minute}, func() { advanceTime(15 * time.Hour) })
		shortest, longest := h.attemptIntervals()
		if shortest < time.Minute || longest > 31*time.Minute || len(h.attempts) < 20 || len(h.attempts) > 300 {
			t.Errorf("%d attempts, %s to %s apart", len(h.attempts), shortest, longest)
		}
		if h.issuedAt.Before(outageEnd) || h.issuedAt.Sub(outageEnd) > 31*time.Minute {
			t.Errorf("renewed %s after it was back", h.issuedAt.Sub(outageEnd))
		}
		if logCount := strings.Count(h.log.String(), "renewal failed"); logCount != 1 {
			t.Errorf("the same error was logged %d times", logCount)
		}
	})
}

func TestRetriesSpeedUpNearExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.lifetime = time.Hour
		h.issuedAt = time.Now()
		h.renewResult = unreachableError
		h.runDaemon(Daemon{}, func() { advanceTime(time.Hour) })
		last := h.attempts[len(h.attempts)-1]
		if remaining := h.issuedAt.Add(h.lifetime).Sub(last); remaining > 3*time.Minute || len(h.attempts) < 5 {
			t.Errorf("%d attempts, the last one %s before the end", len(h.attempts), remaining)
		}
	})
}

// Hosts that failed at the same time must spread their retries evenly over the maximum delay.
func TestBackoffJitterIsUniform(t *testing.T) {
	quarters := [4]int{}
	for range 2000 {
		p := newRetryPolicy(msgRenewalFailed, testHint)
		var wait time.Duration
		for range 10 {
			wait = p.backoff.NextBackOff()
		}
		quarters[min(wait/(maxDelay/4), 3)]++
	}
	for _, count := range quarters {
		if count < 400 || count > 600 {
			t.Errorf("waits are spread %v", quarters)
			break
		}
	}
}

func retryAfterError(wait time.Duration) error {
	return &bao.Error{Op: "login", Kind: bao.KindBusy, Status: 429, RetryAfter: wait}
}

// A permanent rejection is retried every hour, and logged only once.
func TestRejectedLoginIsRetriedHourly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.renewResult = rejectedError
		h.runDaemon(Daemon{BootHold: time.Minute}, func() { advanceTime(24 * time.Hour) })
		if shortest, longest := h.attemptIntervals(); shortest != time.Hour || longest != time.Hour {
			t.Errorf("retried after %s to %s", shortest, longest)
		}
		if logCount := strings.Count(h.log.String(), "refused the request; an operator"); logCount != 1 {
			t.Errorf("logged %d times:\n%s", logCount, h.log.String())
		}
	})
}

func TestRefusedBootIsRetriedSoonWhileServicesAreDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.renewResult = func(time.Time) error {
			return &agent.StepError{Step: agent.StepLogin, Err: &bao.Error{Op: "login", Kind: bao.KindRefused, Status: 403, Rule: attest.RuleBootPolicy}}
		}
		h.runDaemon(Daemon{BootHold: time.Minute}, func() { advanceTime(3 * time.Hour) })
		if shortest, longest := h.attemptIntervals(); shortest != time.Minute || longest != time.Minute {
			t.Errorf("retried after %s to %s", shortest, longest)
		}
	})
}

func TestOtherRefusalsBackOff(t *testing.T) {
	for rule, usable := range map[attest.Rule]bool{attest.RuleBootPolicy: true, attest.RuleHostUnknown: false} {
		synctest.Test(t, func(t *testing.T) {
			h := newFakeHost(t)
			if usable {
				h.issuedAt = time.Now().Add(-16 * time.Hour)
			}
			h.renewResult = func(time.Time) error {
				return &agent.StepError{Step: agent.StepLogin, Err: &bao.Error{Op: "login", Kind: bao.KindRefused, Status: 403, Rule: rule}}
			}
			h.runDaemon(Daemon{BootHold: time.Minute}, func() { advanceTime(2 * time.Hour) })
			if _, longest := h.attemptIntervals(); longest <= time.Minute {
				t.Errorf("%s: retried after at most %s", rule, longest)
			}
		})
	}
}

// An error is logged when it differs from the previous error, and not at every retry.
func TestRepeatedErrorIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		calls := 0
		h.renewResult = func(time.Time) error {
			calls++
			if calls == 5 {
				h.withLock(func() { h.earlyCause = "again" })
				return nil
			}
			return fmt.Errorf("failure %d", calls/3)
		}
		h.runDaemon(Daemon{}, func() { advanceTime(10 * time.Hour) })
		if logCount := strings.Count(h.log.String(), "failure 1"); logCount != 1 {
			t.Errorf("logged %d times:\n%s", logCount, h.log.String())
		}
	})
}

func TestRetryDelayDependsOnError(t *testing.T) {
	pendingErr := &bao.Error{Op: "login", Kind: bao.KindRefused, Rule: attest.RulePending}
	notServedErr := &agent.StepError{Step: agent.StepProbe, Err: errors.New("not served")}
	for _, tc := range []struct {
		err              error
		remaining        time.Duration
		wantMin, wantMax time.Duration
	}{
		{pendingErr, 0, pendingApprovalDelay, pendingApprovalDelay},
		{&bao.Error{Op: "login", Kind: bao.KindRefused, Rule: attest.RuleUnattested}, 0, restrictedDelay, restrictedDelay},
		{notServedErr, 0, time.Minute, initialMaxDelay},
		{errors.New("disk full"), 0, time.Minute, initialMaxDelay},
		{errors.New("disk full"), 4 * time.Second, time.Minute, time.Minute},
		{rejectedError(time.Now()), time.Second, time.Hour, time.Hour},
		{retryAfterError(20 * time.Minute), 0, 20 * time.Minute, 20 * time.Minute},
		{retryAfterError(18 * time.Hour), 0, time.Hour, time.Hour},
	} {
		got := newRetryPolicy(msgRenewalFailed, testHint).recordFailure(slog.New(slog.DiscardHandler), tc.err, tc.remaining)
		if got < tc.wantMin || got > tc.wantMax {
			t.Errorf("%v with %s left: %s", tc.err, tc.remaining, got)
		}
	}
}

// If a service has failed to present its new certificate, the next attempt must start exactly when
// the cooldown ends.
func TestRenewalWaitsForCooldown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.cooldownUntil = time.Now().Add(time.Hour)
		start := time.Now()
		h.runDaemon(Daemon{}, func() { advanceTime(2 * time.Hour) })
		if len(h.attempts) != 1 || h.attempts[0].Sub(start) != time.Hour {
			t.Errorf("attempts %v from %v", h.attempts, start)
		}
	})
}

func TestEarlyRenewalIsRetriedUntilItSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now()
		failures := 3
		h.renewResult = func(now time.Time) error {
			failures--
			if failures >= 0 {
				return unreachableError(now)
			}
			return nil
		}
		h.runDaemon(Daemon{}, func() {
			advanceTime(time.Hour)
			if len(h.attempts) != 0 {
				t.Errorf("attempts %v", h.attempts)
			}
			h.withLock(func() { h.earlyCause = "the CAs have changed" })
			advanceTime(reconcileInterval + time.Hour)
		})
		if len(h.attempts) != 4 || len(h.reasons) != 1 || strings.Count(h.log.String(), "renewing early") != 1 {
			t.Errorf("attempts %v", h.attempts)
		}
	})
}

// A certificate that expired while the host was off must not be described as valid or as renewed
// early.
func TestExpiredCertificateIsLoggedAsExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now().Add(-48 * time.Hour)
		h.renewResult = unreachableError
		h.runDaemon(Daemon{}, func() { advanceTime(time.Minute) })
		log := h.log.String()
		for text, want := range map[string]bool{
			"a certificate expired at 1999-12-3": true, "renewing early": false, "valid until": false,
		} {
			if strings.Contains(log, text) != want {
				t.Errorf("log contains %q: %t, want %t:\n%s", text, !want, want, log)
			}
		}
	})
}

// After a manual renewal has succeeded with a newer agent.toml, the daemon must switch to that
// configuration.
func TestSupersededConfigIsReloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now()
		loads := 0
		h.runDaemon(Daemon{Load: func() (Host, error) {
			loads++
			h.withLock(func() { h.superseded = false })
			return h, nil
		}}, func() {
			advanceTime(time.Hour)
			h.withLock(func() { h.superseded = true })
			advanceTime(reconcileInterval)
		})
		if loads != 2 {
			t.Errorf("the configuration was read %d times", loads)
		}
	})
}

func TestRetriesStopAfterManualRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now()
		h.renewResult = unreachableError
		h.earlyCause = "installed files are damaged"
		h.runDaemon(Daemon{}, func() {
			advanceTime(30 * time.Second)
			h.withLock(func() { h.earlyCause, h.renewResult = "", nil })
			advanceTime(3 * time.Hour)
		})
		if len(h.attempts) != 1 {
			t.Errorf("attempts %v", h.attempts)
		}
	})
}

func TestUnreadableStatusTriggersRenewalWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.statusErr = errors.New("input/output error")
		h.renewResult = unreachableError
		h.runDaemon(Daemon{BootHold: time.Minute}, func() {
			advanceTime(time.Hour)
			h.withLock(func() { h.statusErr, h.renewResult = nil, nil })
			advanceTime(time.Hour)
		})
		if shortest, _ := h.attemptIntervals(); shortest < time.Minute || len(h.attempts) < 3 || h.issuedAt.IsZero() {
			t.Errorf("attempts %v", h.attempts)
		}
	})
}

// An unreadable certificate set must not end the cooldown or cause the other sets to be renewed.
func TestUnreadableSetDoesNotCancelCooldown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.statusErr = errors.New("not a directory")
		h.earlyCause = "damaged"
		h.cooldownUntil = time.Now().Add(time.Hour)
		h.runDaemon(Daemon{}, func() { advanceTime(2 * time.Hour) })
		if len(h.attempts) != 1 || h.attempts[0].Before(h.cooldownUntil) || len(h.reasons) != 1 || !strings.Contains(h.log.String(), "not a directory") {
			t.Errorf("%d attempts, the last for %v", len(h.attempts), h.reasons)
		}
	})
}

// A fatal error stops the daemon at the next reconcile pass, even if no renewal is due and
// readiness was already reported.
func TestFatalErrorStopsDaemon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now()
		start := h.issuedAt
		errFatal := errors.New("a TPM appeared")
		d := Daemon{
			Load: func() (Host, error) { return h, nil }, BootHold: time.Hour, Clock: h, Supervisor: fakeSupervisor{h}, Log: slog.New(slog.DiscardHandler), Hint: testHint,
			CheckFatal: func() error {
				if time.Since(start) < time.Hour {
					return nil
				}
				return errFatal
			},
		}
		if err := d.Run(t.Context()); !errors.Is(err, errFatal) || len(h.attempts) != 0 || h.supervisorLog() != "ready stopping" {
			t.Errorf("%v, attempts %v, notifications: %s", err, h.attempts, h.supervisorLog())
		}
		if took := time.Since(start); took > time.Hour+reconcileInterval {
			t.Errorf("it took %s", took)
		}
	})
}

// SIGTERM during a renewal stops the daemon cleanly, even if the interrupted attempt fails.
func TestStopDuringRenewalLogsNoError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.renewResult = func(now time.Time) error {
			time.Sleep(time.Minute)
			return unreachableError(now)
		}
		h.runDaemon(Daemon{BootHold: time.Hour}, func() { advanceTime(time.Second) })
		if strings.Contains(h.log.String(), "level=ERROR") || h.supervisorLog() != "stopping" {
			t.Errorf("notifications: %s:\n%s", h.supervisorLog(), h.log.String())
		}
	})
}

// While it waits for a slow service, the daemon must extend its own systemd timeout and log the
// service's name. That also applies during a rollback.
func TestSlowServiceExtendsSystemdTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.slowService = service.Untouched{What: "db.service"}
		h.runDaemon(Daemon{}, func() { advanceTime(time.Second) })
		if got := h.supervisorLog(); got != "ready"+strings.Repeat(" extend 3m0s", 5)+" stopping" {
			t.Errorf("notifications: %s", got)
		}
		if strings.Count(h.log.String(), "service=db.service") != 1 {
			t.Errorf("log:\n%s", h.log.String())
		}
	})
}

// If the clock is earlier than the certificate's NotBefore time, the daemon waits. It renews as
// soon as the clock is corrected.
func TestRenewalWaitsForClockToBeSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now()
		h.clockOffset = -365 * 24 * time.Hour
		h.earlyCause = "services run with older certificates"
		h.runDaemon(Daemon{BootHold: 2 * time.Minute}, func() {
			advanceTime(5 * time.Minute)
			if len(h.attempts) != 0 || h.supervisorLog() != "clock ready" {
				t.Errorf("attempts %v, notifications: %s", h.attempts, h.supervisorLog())
			}
			h.shiftClock(365 * 24 * time.Hour)
			synctest.Wait()
			if len(h.attempts) != 1 {
				t.Errorf("attempts %v after the clock was put right", h.attempts)
			}
		})
	})
}

func TestRenewalIsAttemptedIfClockStaysWrong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// With the empty cause, the plan has no due renewal, but the daemon must still attempt one.
		for _, cause := range []agent.Cause{"damaged", ""} {
			h := newFakeHost(t)
			h.issuedAt = time.Now()
			h.renewResult = unreachableError
			h.clockOffset = -365 * 24 * time.Hour
			h.earlyCause = cause
			h.runDaemon(Daemon{BootHold: time.Minute}, func() { advanceTime(3 * time.Hour) })
			if shortest, _ := h.attemptIntervals(); shortest < time.Minute || len(h.attempts) < 3 {
				t.Errorf("%q: %d attempts, %s apart", cause, len(h.attempts), shortest)
			}
		}
	})
}

// If a clock jump or a suspend makes a renewal due, the daemon renews immediately.
func TestForwardClockJumpTriggersDueRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now()
		h.runDaemon(Daemon{}, func() {
			advanceTime(time.Minute)
			h.shiftClock(17 * time.Hour)
			synctest.Wait()
			if len(h.attempts) != 1 {
				t.Errorf("attempts %v", h.attempts)
			}
			h.shiftClock(-17 * time.Hour) // must not cause a second attempt within a minute
			h.shiftClock(50 * time.Hour)
			advanceTime(59 * time.Second)
			if len(h.attempts) != 1 {
				t.Errorf("attempts %v", h.attempts)
			}
		})
	})
}

// The clock may be set back between computing a deadline and arming the timer. That must not
// prolong the wait.
func TestClockSetBackDoesNotProlongWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		h.issuedAt = time.Now()
		h.timerDelay = 365 * 24 * time.Hour
		h.runDaemon(Daemon{}, func() { advanceTime(16*time.Hour + reconcileInterval) })
		if len(h.attempts) != 1 {
			t.Errorf("attempts %v", h.attempts)
		}
	})
}

// A valid configuration takes effect immediately. After an invalid one, the daemon keeps the old
// configuration.
func TestReloadAppliesOnlyValidConfig(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		reloaded := newFakeHost(t)
		h.issuedAt = time.Now()
		reloaded.issuedAt = time.Now()
		reloaded.earlyCause = "the configuration has changed"
		loads := []func() (Host, error){
			func() (Host, error) { return h, nil },
			func() (Host, error) { return nil, &config.Error{Err: errors.New("unknown key"), Hint: "correct it"} },
			func() (Host, error) { return reloaded, nil },
		}
		hup := make(chan os.Signal)
		load := func() (Host, error) {
			next := loads[0]
			loads = loads[1:]
			return next()
		}
		h.runDaemon(Daemon{Load: load, Reload: hup}, func() {
			hup <- syscall.SIGHUP
			synctest.Wait()
			if !strings.Contains(h.log.String(), "remedy=\"correct it\"") || len(reloaded.attempts) > 0 {
				t.Errorf("log:\n%s", h.log.String())
			}
			hup <- syscall.SIGHUP
			advanceTime(2 * time.Minute)
		})
		if len(reloaded.attempts) != 1 || len(h.attempts) != 0 {
			t.Errorf("%d attempts by the new, %d by the old", len(reloaded.attempts), len(h.attempts))
		}
		if h.supervisorLog() != "ready reloading ready reloading ready stopping" {
			t.Errorf("notifications: %s", h.supervisorLog())
		}
	})
}

func TestRunFailsOnInvalidInitialConfig(t *testing.T) {
	h := newFakeHost(t)
	errInvalid := errors.New("wrong")
	d := Daemon{Load: func() (Host, error) { return nil, errInvalid }, Clock: h, Supervisor: fakeSupervisor{h}}
	if err := d.Run(t.Context()); !errors.Is(err, errInvalid) || h.supervisorLog() != "" {
		t.Errorf("%v, notifications: %s", err, h.supervisorLog())
	}
}
