// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/testutil/must"
)

// play makes a unit of the test's own. It is gone after the test.
func (m *machine) play(unit, text string) service.Controller {
	m.t.Helper()
	path := "/run/systemd/system/" + unit
	m.write(path, text)
	m.systemctl("daemon-reload")
	m.t.Cleanup(func() {
		m.systemctl("stop", unit)
		must.OK(m.t, os.Remove(path))
		m.systemctl("daemon-reload")
	})
	s, err := service.Find(m.t.Context(), service.Spec{Root: "/", Unit: unit})
	must.OK(m.t, err)
	m.t.Cleanup(s.Close)
	return s
}

// isNow compares how a service is.
func (m *machine) isNow(s service.Controller, want service.Activity) {
	m.t.Helper()
	if got, err := service.StatusOf(m.t.Context(), s); err != nil || got.Activity != want {
		m.t.Errorf("%s is %q, not %q: %v", s.Name(), got.Activity, want, err)
	}
}

// TestSlowStopIsWaitedFor: a service that takes long to end gets the time that its unit
// gives it, and not what whoever restarts it has.
func TestSlowStopIsWaitedFor(t *testing.T) {
	m := newMachine(t)
	s := m.play("omen-slow.service", `[Service]
Type=notify
NotifyAccess=all
ExecStart=/bin/bash -c 'trap "sleep 17; touch `+notes+`/ended; exit 0" TERM; systemd-notify --ready; while :; do sleep 1000 & wait; done'
KillMode=mixed
TimeoutStartSec=5min
TimeoutStopSec=2min
`)
	if got := service.Patience(t.Context(), s); got != 5*time.Minute {
		t.Errorf("it may take %s until it listens", got)
	}
	m.systemctl("start", "omen-slow.service")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	must.OK(m.t, s.Restart(ctx))
	if _, err := os.Stat(notes + "/ended"); err != nil {
		t.Errorf("it was killed: %v", err)
	}
	m.isNow(s, service.Running)
	m.systemctl("kill", "--signal=KILL", "omen-slow.service")
	m.await("it failed", func() bool { return m.show("omen-slow.service", "ActiveState") == "failed" })
	m.isNow(s, service.Failed)
}

// TestAgentAsksForMoreTime: so the agent outlives the TimeoutStopSec= of its own unit while
// it waits for a service.
func TestAgentAsksForMoreTime(t *testing.T) {
	m := newMachine(t)
	const unit = "omen-extends.service"
	m.play(unit, "[Service]\nType=notify\nTimeoutStopSec=3\nExecStart="+part("extends")+"\n")
	m.systemctl("start", unit)
	m.systemctl("stop", unit)
	m.expect(unit, map[string]string{"Result": "success", "ActiveState": "inactive"})
	if _, err := os.Stat(notes + "/ended"); err != nil {
		t.Errorf("it was killed: %v", err)
	}
}

// TestOneshotThatRemains is a unit whose work goes on without a process of its own, as
// that of a group of containers does.
func TestOneshotThatRemains(t *testing.T) {
	m := newMachine(t)
	s := m.play("omen-once.service", "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\n")
	m.isNow(s, service.Stopped)
	must.OK(m.t, s.Restart(t.Context()))
	must.OK(m.t, s.Alive(t.Context()))
	m.isNow(s, service.Running)
	before := service.Now()
	must.OK(m.t, s.Restart(t.Context()))
	if started, err := s.Started(t.Context(), before); err != nil || !started {
		t.Errorf("started again: %t, %v", started, err)
	}
}

// TestStatusOfWhatIsAboutToStart: one unit waits for its next try, the other for a unit
// that it is ordered after, as services wait for the agent at boot.
func TestStatusOfWhatIsAboutToStart(t *testing.T) {
	m := newMachine(t)
	again := m.play("omen-again.service", "[Service]\nExecStart=/bin/false\nRestart=on-failure\nRestartSec=1000\n")
	m.systemctl("start", "omen-again.service")
	m.await("it waits for its next start", func() bool { return m.show("omen-again.service", "SubState") == "auto-restart" })
	m.isNow(again, service.Starting)

	first := m.play("omen-first.service", "[Service]\nType=oneshot\nExecStart=/bin/sleep 1000\n")
	after := m.play("omen-after.service", "[Unit]\nAfter=omen-first.service\n[Service]\nExecStart=/bin/sleep 1000\n")
	m.systemctl("start", "--no-block", "omen-first.service", "omen-after.service")
	m.await("the first one starts", func() bool { return m.show("omen-first.service", "ActiveState") == "activating" })
	m.expect("omen-after.service", map[string]string{"ActiveState": "inactive"})
	m.isNow(first, service.Starting)
	m.isNow(after, service.Starting)
}

// TestConditionsThatDoNotHoldAnyMore: a service that runs would be stopped by a restart,
// and not started again. That is said before, by systemd.
func TestConditionsThatDoNotHoldAnyMore(t *testing.T) {
	m := newMachine(t)
	const text = "[Unit]\nConditionPathExists=!" + notes + "/100%% closed\nConditionPathExists=|/nonexistent\nConditionPathExists=|/etc\nAssertPathExists=" + notes + "/needed\n[Service]\nExecStart=/bin/sleep 1000\n"
	s := m.play("omen-conditions.service", text)
	m.write(notes+"/needed", "")
	holds := func(want ...string) {
		t.Helper()
		err := s.Startable(t.Context(), nil)
		if len(want) == 0 && err != nil || len(want) > 0 && !errors.Is(err, service.ErrCannotStart) {
			t.Errorf("got %v", err)
		}
		for _, word := range want {
			if !strings.Contains(fmt.Sprint(err), word) || strings.Contains(err.Error(), "=|") {
				t.Errorf("got %v, not %s", err, word)
			}
		}
	}
	m.systemctl("start", "omen-conditions.service")
	holds()
	m.write(notes+"/100% closed", "")
	holds("ConditionPathExists=!" + notes + "/100% closed")
	must.OK(m.t, os.Remove(notes+"/100% closed"))
	must.OK(m.t, os.Remove(notes+"/needed"))
	holds("AssertPathExists=" + notes + "/needed")
	m.systemctl("stop", "omen-conditions.service")
	holds() // it may be that a renewal makes them hold
	if left := m.run("systemctl", "list-units", "--all", "--plain", "--no-legend", "omenask*"); left != "" {
		t.Errorf("left: %s", left)
	}
}

// TestDynamicUser: systemd makes the user of a service, and hands it what only root reads.
func TestDynamicUser(t *testing.T) {
	m := newMachine(t)
	m.write(notes+"/key", "secret")
	must.OK(m.t, os.Chmod(notes+"/key", 0o600))
	const unit = "omen-dynamic.service"
	find := func() service.Controller {
		s, err := service.Find(t.Context(), service.Spec{Root: "/", Unit: unit})
		must.OK(m.t, err)
		t.Cleanup(s.Close)
		return s
	}
	s := m.play(unit, "[Service]\nType=exec\nDynamicUser=yes\nPrivateTmp=yes\nInaccessiblePaths="+notes+"\nLoadCredential=key:"+notes+"/key\nExecStart=/bin/sleep 1000\n")
	if got := s.Account(); got.UID != 0 || !service.HasDynamicUser(s) {
		t.Errorf("before it runs: %+v", got)
	}
	if got, err := service.Credentials(t.Context(), s); err != nil || !slices.Equal(got, []string{notes + "/key"}) {
		t.Errorf("handed over: %q, %v", got, err)
	}
	m.systemctl("start", unit)
	s = find()
	status := m.run("cat", "/proc/"+m.show(unit, "MainPID")+"/status")
	if want := fmt.Sprintf("Uid:\t%d\t", s.Account().UID); s.Account().UID == 0 || !strings.Contains(status, want) {
		t.Errorf("it runs as %+v, and not %q", s.Account(), want)
	}
	must.OK(m.t, s.Startable(t.Context(), []string{notes + "/key"}))
	if err := s.Startable(t.Context(), []string{notes + "/other"}); !errors.Is(err, service.ErrCannotStart) {
		t.Errorf("what it cannot see: %v", err)
	}
}
