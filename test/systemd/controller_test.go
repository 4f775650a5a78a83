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

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

// addUnit creates a runtime unit and returns its controller. The unit is stopped and removed when
// the test ends.
func (f *fixture) addUnit(unit, text string) service.Controller {
	f.t.Helper()
	path := "/run/systemd/system/" + unit
	f.writeFile(path, text)
	f.systemctl("daemon-reload")
	f.t.Cleanup(func() {
		f.systemctl("stop", unit)
		must.OK(f.t, os.Remove(path))
		f.systemctl("daemon-reload")
	})
	s, err := service.Find(f.t.Context(), service.Spec{Root: "/", Unit: unit})
	must.OK(f.t, err)
	f.t.Cleanup(s.Close)
	return s
}

// wantActivity checks the current activity of a service.
func (f *fixture) wantActivity(s service.Controller, want service.Activity) {
	f.t.Helper()
	if got, err := service.StatusOf(f.t.Context(), s); err != nil || got.Activity != want {
		f.t.Errorf("%s is %q, want %q: %v", s.Name(), got.Activity, want, err)
	}
}

// TestRestartWaitsForSlowStop checks that a slow service gets its unit's full stop timeout, even if
// the caller's deadline is shorter.
func TestRestartWaitsForSlowStop(t *testing.T) {
	f := newFixture(t)
	s := f.addUnit("omen-slow.service", `[Service]
Type=notify
NotifyAccess=all
ExecStart=/bin/bash -c 'trap "sleep 17; touch `+scratchDir+`/ended; exit 0" TERM; systemd-notify --ready; while :; do sleep 1000 & wait; done'
KillMode=mixed
TimeoutStartSec=5min
TimeoutStopSec=2min
`)
	if got := service.StartTimeout(t.Context(), s); got != 5*time.Minute {
		t.Errorf("the start timeout is %s, want 5m", got)
	}
	f.systemctl("start", "omen-slow.service")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	must.OK(f.t, s.Restart(ctx))
	if _, err := os.Stat(scratchDir + "/ended"); err != nil {
		t.Errorf("the service was killed before it finished stopping: %v", err)
	}
	f.wantActivity(s, service.Running)
	f.systemctl("kill", "--signal=KILL", "omen-slow.service")
	f.waitFor("the unit has failed", func() bool { return f.unitProperty("omen-slow.service", "ActiveState") == "failed" })
	f.wantActivity(s, service.Failed)
}

// TestAgentExtendsStopTimeout checks that the agent can outlive its own unit's TimeoutStopSec= by
// requesting more time, as it does while it waits for a service.
func TestAgentExtendsStopTimeout(t *testing.T) {
	f := newFixture(t)
	const unit = "omen-extends.service"
	f.addUnit(unit, "[Service]\nType=notify\nTimeoutStopSec=7\nExecStart="+helperPath("extend-timeout")+"\n")
	f.systemctl("start", unit)
	f.systemctl("stop", unit)
	f.wantProperties(unit, map[string]string{"Result": "success", "ActiveState": "inactive"})
	if _, err := os.Stat(scratchDir + "/ended"); err != nil {
		t.Errorf("the service was killed before it finished stopping: %v", err)
	}
}

// TestRestartOneshotWithRemainAfterExit covers a unit that is active without a process, such as one
// that starts a group of containers.
func TestRestartOneshotWithRemainAfterExit(t *testing.T) {
	f := newFixture(t)
	s := f.addUnit("omen-once.service", "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\n")
	f.wantActivity(s, service.Stopped)
	must.OK(f.t, s.Restart(t.Context()))
	must.OK(f.t, s.Alive(t.Context()))
	f.wantActivity(s, service.Running)
	before := service.Now()
	must.OK(f.t, s.Restart(t.Context()))
	if started, err := s.Started(t.Context(), before); err != nil || !started {
		t.Errorf("started again: %t, %v", started, err)
	}
}

// TestPendingStartIsReportedAsStarting covers two units that are about to start. One waits for its
// automatic restart. The other waits for a unit in its After= list, as services wait for the agent
// at boot.
func TestPendingStartIsReportedAsStarting(t *testing.T) {
	f := newFixture(t)
	restarting := f.addUnit("omen-again.service", "[Service]\nExecStart=/bin/false\nRestart=on-failure\nRestartSec=1000\n")
	f.systemctl("start", "omen-again.service")
	f.waitFor("the unit waits for its automatic restart", func() bool { return f.unitProperty("omen-again.service", "SubState") == "auto-restart" })
	f.wantActivity(restarting, service.Starting)

	first := f.addUnit("omen-first.service", "[Service]\nType=oneshot\nExecStart=/bin/sleep 1000\n")
	waiting := f.addUnit("omen-after.service", "[Unit]\nAfter=omen-first.service\n[Service]\nExecStart=/bin/sleep 1000\n")
	f.systemctl("start", "--no-block", "omen-first.service", "omen-after.service")
	f.waitFor("omen-first.service is activating", func() bool { return f.unitProperty("omen-first.service", "ActiveState") == "activating" })
	f.wantProperties("omen-after.service", map[string]string{"ActiveState": "inactive"})
	f.wantActivity(first, service.Starting)
	f.wantActivity(waiting, service.Starting)
}

// TestStartableReportsUnmetConditions covers a running service whose start conditions no longer
// hold. A restart would leave such a service stopped, so Startable must detect this in advance by
// querying systemd.
func TestStartableReportsUnmetConditions(t *testing.T) {
	f := newFixture(t)
	const text = "[Unit]\nConditionPathExists=!" + scratchDir + "/100%% closed\nConditionPathExists=|/nonexistent\nConditionPathExists=|/etc\nAssertPathExists=" + scratchDir + "/needed\n[Service]\nExecStart=/bin/sleep 1000\n"
	s := f.addUnit("omen-conditions.service", text)
	f.writeFile(scratchDir+"/needed", "")
	wantUnmet := func(want ...string) {
		t.Helper()
		err := s.Startable(t.Context(), nil)
		if len(want) == 0 && err != nil || len(want) > 0 && !errors.Is(err, service.ErrCannotStart) {
			t.Errorf("got %v", err)
		}
		for _, substr := range want {
			if !strings.Contains(fmt.Sprint(err), substr) || strings.Contains(err.Error(), "=|") {
				t.Errorf("got %v, want %s", err, substr)
			}
		}
	}
	f.systemctl("start", "omen-conditions.service")
	wantUnmet()
	f.writeFile(scratchDir+"/100% closed", "")
	wantUnmet("ConditionPathExists=!" + scratchDir + "/100% closed")
	must.OK(f.t, os.Remove(scratchDir+"/100% closed"))
	must.OK(f.t, os.Remove(scratchDir+"/needed"))
	wantUnmet("AssertPathExists=" + scratchDir + "/needed")
	f.systemctl("stop", "omen-conditions.service")
	// A stopped unit reports no unmet conditions, because the renewal may satisfy them.
	wantUnmet()
	if leftovers := f.run("systemctl", "list-units", "--all", "--plain", "--no-legend", "omenask*"); leftovers != "" {
		t.Errorf("leftover units: %s", leftovers)
	}
}

// TestDynamicUserReadsKeyAsCredential covers a unit with DynamicUser=. Only root can read the key
// file, so the unit receives the key through LoadCredential=.
func TestDynamicUserReadsKeyAsCredential(t *testing.T) {
	f := newFixture(t)
	f.writeFile(scratchDir+"/key", "secret")
	must.OK(f.t, os.Chmod(scratchDir+"/key", 0o600))
	const unit = "omen-dynamic.service"
	find := func() service.Controller {
		s, err := service.Find(t.Context(), service.Spec{Root: "/", Unit: unit})
		must.OK(f.t, err)
		t.Cleanup(s.Close)
		return s
	}
	s := f.addUnit(unit, "[Service]\nType=exec\nDynamicUser=yes\nPrivateTmp=yes\nInaccessiblePaths="+scratchDir+"\nLoadCredential=key:"+scratchDir+"/key\nExecStart=/bin/sleep 1000\n")
	if got := s.Account(); got.UID != 0 || !service.HasDynamicUser(s) {
		t.Errorf("account before the start: %+v", got)
	}
	if got, err := service.Credentials(t.Context(), s); err != nil || !slices.Equal(got, []string{scratchDir + "/key"}) {
		t.Errorf("credentials: %q, %v", got, err)
	}
	f.systemctl("start", unit)
	s = find()
	status := f.run("cat", "/proc/"+f.unitProperty(unit, "MainPID")+"/status")
	if want := fmt.Sprintf("Uid:\t%d\t", s.Account().UID); s.Account().UID == 0 || !strings.Contains(status, want) {
		t.Errorf("the account is %+v, but the process has no %q", s.Account(), want)
	}
	must.OK(f.t, s.Startable(t.Context(), []string{scratchDir + "/key"}))
	if err := s.Startable(t.Context(), []string{scratchDir + "/other"}); !errors.Is(err, service.ErrCannotStart) {
		t.Errorf("inaccessible file: got %v, want ErrCannotStart", err)
	}
}
