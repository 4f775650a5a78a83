// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

// fakeNotifier is a Notifier that records each run of the alarm command.
type fakeNotifier struct {
	*fakeHost
	*AlarmLoop
	stop      func()
	savedLog  agent.NotificationLog
	runs      []string
	notifyErr error
	hangs     bool
}

func (n *fakeNotifier) SendAlert(ctx context.Context, a agent.Alarm) (err error) {
	if a.Level == alarm.None && a.Reason != "resolved" {
		n.t.Errorf("the all-clear repeats the reason %q", a.Reason)
	}
	var hangs bool
	n.withLock(func() {
		n.runs = append(n.runs, strings.TrimSpace(fmt.Sprint(n.Elapsed(), " ", a.Level, " ", a.Kind, " ", a.Certificate)))
		err = n.notifyErr
		hangs = n.hangs
	})
	if hangs {
		return blockUntilDone(ctx)
	}
	return err
}

func (n *fakeNotifier) LoadNotificationLog() agent.NotificationLog { return n.savedLog }

func (n *fakeNotifier) SaveNotificationLog(history agent.NotificationLog) {
	n.savedLog = agent.NotificationLog{LastRun: history.LastRun, Alarms: slices.Clone(history.Alarms)}
}

// restartLoop simulates a process restart by stopping the current loop and starting a new one.
func (n *fakeNotifier) restartLoop() {
	n.stop()
	ctx, cancel := context.WithCancel(n.t.Context())
	a := NewAlarmLoop(n.fakeHost, slog.New(slog.NewTextHandler(&n.fakeHost.log, nil)), testHint)
	done := make(chan struct{})
	n.AlarmLoop = a
	n.stop = func() { cancel(); <-done }
	a.SetHost(n)
	go func() {
		defer close(done)
		a.Run(ctx)
	}()
}

// observeFor passes alarms to the loop, as a reconcile pass would, and then advances the time by d.
func (n *fakeNotifier) observeFor(d time.Duration, alarms ...agent.Alarm) {
	s := &agent.State{Status: new(agent.Status)}
	for _, a := range alarms {
		s.AddAlarm(a)
	}
	n.Observe(s)
	advanceTime(d)
}

func expiryAlarm(level alarm.Level, certificate, reason string) agent.Alarm {
	return agent.Alarm{Kind: agent.AlarmExpiry, Level: level, Certificate: certificate, Reason: reason}
}

func TestAlarmCommandSchedule(t *testing.T) {
	web := expiryAlarm(alarm.Warning, "web", "4h left")
	errCommand := errors.New("exit status 1")
	quarantineAlarm := func(hosts string) agent.Alarm {
		return agent.Alarm{Kind: agent.AlarmQuarantine, Level: alarm.Warning, Reason: hosts}
	}
	for name, tc := range map[string]struct {
		scenario func(*fakeNotifier)
		want     string
	}{
		"info alarms are ignored": {func(n *fakeNotifier) {
			n.observeFor(48*time.Hour, expiryAlarm(alarm.Info, "web", ""))
			n.observeFor(time.Hour)
		}, ""},
		"no alert about a failed alert": {func(n *fakeNotifier) {
			n.observeFor(time.Hour, agent.Alarm{Kind: agent.AlarmSetup, Level: alarm.Warning, Reason: "the last run of the alarm command failed"})
		}, ""},
		"raised, escalated, resolved": {func(n *fakeNotifier) {
			n.observeFor(time.Hour, web)
			n.observeFor(time.Hour, expiryAlarm(alarm.Warning, "web", "3h left"))
			n.observeFor(time.Hour, expiryAlarm(alarm.Critical, "web", "2h left"))
			n.observeFor(48*time.Hour, expiryAlarm(alarm.Info, "web", "7h left"))
		}, "0s warning expiry web, 2h0m0s critical expiry web, 3h0m0s none expiry web"},
		"daily reminder": {func(n *fakeNotifier) { n.observeFor(50*time.Hour, web) }, "0s warning expiry web, 24h0m0s warning expiry web, 48h0m0s warning expiry web"},
		"one a minute, the most urgent first": {func(n *fakeNotifier) {
			n.observeFor(time.Second, web, expiryAlarm(alarm.Warning, "db", ""), expiryAlarm(alarm.Warning, "passes", ""))
			n.observeFor(time.Hour, expiryAlarm(alarm.Warning, "db", ""), expiryAlarm(alarm.Critical, "mail", ""))
		}, "0s warning expiry web, 1m0s critical expiry mail, 2m0s warning expiry db, 3m0s none expiry web"},
		"failure is retried three times, then daily": {func(n *fakeNotifier) {
			n.withLock(func() { n.notifyErr = errCommand })
			n.observeFor(24*time.Hour+45*time.Minute, web)
		}, "0s warning expiry web, 10m0s warning expiry web, 20m0s warning expiry web, 30m0s warning expiry web, " +
			"24h30m0s warning expiry web, 24h40m0s warning expiry web"},
		"retries stop after success": {func(n *fakeNotifier) {
			n.withLock(func() { n.notifyErr = errCommand })
			n.observeFor(time.Minute, web)
			n.withLock(func() { n.notifyErr = nil })
			n.observeFor(time.Hour, web)
		}, "0s warning expiry web, 10m0s warning expiry web"},
		"failing all-clear is dropped after its retries": {func(n *fakeNotifier) {
			n.observeFor(time.Hour, web)
			n.withLock(func() { n.notifyErr = errCommand })
			n.observeFor(72 * time.Hour)
		}, "0s warning expiry web, 1h0m0s none expiry web, 1h10m0s none expiry web, 1h20m0s none expiry web, 1h30m0s none expiry web"},
		"restart keeps history and rate limit": {func(n *fakeNotifier) {
			n.observeFor(time.Second, web)
			n.restartLoop()
			n.observeFor(time.Hour, web, expiryAlarm(alarm.Warning, "db", ""))
			n.restartLoop()
			// No alarm counts as resolved before the first reconcile pass.
			advanceTime(time.Hour - time.Second)
			n.observeFor(time.Hour, web)
		}, "0s warning expiry web, 1m0s warning expiry db, 2h0m0s none expiry db"},
		"interrupted run is retried": {func(n *fakeNotifier) {
			n.withLock(func() { n.hangs = true })
			n.observeFor(time.Second, web)
			n.withLock(func() { n.hangs = false })
			n.restartLoop()
			n.observeFor(time.Hour, web)
		}, "0s warning expiry web, 10m0s warning expiry web"},
		"no all-clear while a service starts": {func(n *fakeNotifier) {
			n.observeFor(time.Hour, web)
			n.Observe(&agent.State{Status: new(agent.Status), RecheckSoon: true})
			advanceTime(time.Minute)
			n.observeFor(time.Hour, web)
		}, "0s warning expiry web"},
		"clock change does not bypass the rate limit": {func(n *fakeNotifier) {
			n.observeFor(time.Second, web)
			n.shiftClock(-1000 * time.Hour)
			advanceTime(time.Hour)
		}, "0s warning expiry web, 1m0s warning expiry web"},
		"additional failing host is notified": {func(n *fakeNotifier) {
			n.observeFor(time.Hour, quarantineAlarm("web1"))
			n.observeFor(time.Hour, quarantineAlarm("web1"))
			n.observeFor(time.Hour, quarantineAlarm("web1; web2"))
		}, "0s warning quarantine, 2h0m0s warning quarantine"},
		"without a command": {func(n *fakeNotifier) { n.SetHost(nil); n.observeFor(time.Hour, web) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := &fakeNotifier{fakeHost: newFakeHost(t), stop: func() {}}
				n.restartLoop()
				tc.scenario(n)
				n.stop()
				if strings.Join(n.runs, ", ") != tc.want {
					t.Errorf("ran at %q,\nnot at %q", strings.Join(n.runs, ", "), tc.want)
				}
				if logged := strings.Contains(n.fakeHost.log.String(), `"the alarm command failed" error="exit status 1"`); n.notifyErr != nil && !logged {
					t.Errorf("the log has %s", &n.fakeHost.log)
				}
			})
		})
	}
}

// The test also checks that the alarm command does not run for a state that a due renewal is about
// to fix.
func TestHangingAlarmCommandDoesNotDelayRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &fakeNotifier{fakeHost: newFakeHost(t), stop: func() {}, hangs: true}
		n.lifetime = 30 * time.Minute
		n.restartLoop()
		onReconcile := func(s *agent.State) {
			if s.Certificates[0].Serial == "" {
				t.Error("OnReconcile was called before the first renewal")
			}
			s.AddAlarm(expiryAlarm(alarm.Critical, "web", ""))
			n.Observe(s)
		}
		n.runDaemon(Daemon{OnReconcile: onReconcile}, func() { advanceTime(45 * time.Minute) })
		n.stop()
		if len(n.attempts) != 3 || len(n.runs) != 1 {
			t.Errorf("renewed at %v, notified %v", n.attempts, n.runs)
		}
	})
}

func TestWakeTriggersReconcileWithoutReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFakeHost(t)
		wake := make(chan struct{}, 1)
		passes := 0
		h.issuedAt = time.Now()
		h.runDaemon(Daemon{Wake: wake, OnReconcile: func(*agent.State) { h.withLock(func() { passes++ }) }}, func() {
			wake <- struct{}{}
			advanceTime(time.Second)
		})
		if passes != 2 || strings.Contains(h.supervisorLog(), "reloading") {
			t.Errorf("%d reconcile passes; %s", passes, h.supervisorLog())
		}
	})
}
