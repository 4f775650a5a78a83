// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// startFailures lists ways in which a unit can fail to restart. Each affects only one start, so the
// rollback can succeed.
var startFailures = map[string]struct {
	unit, name, profile string
	dropIn              string
	want                func(error) bool
}{
	"the start job fails": {
		verifierUnit, "verifier", keylime.Verifier,
		"ExecStartPre=+" + helperPath("fail-once"),
		func(err error) bool {
			return strings.Contains(err.Error(), "restart "+verifierUnit+": job failed")
		},
	},
	"the service dies after its start": {
		registrarUnit, "registrar", keylime.Registrar,
		"ExecStart=\nExecStart=+" + helperPath("fail-once") + " /usr/bin/keylime_registrar",
		func(err error) bool { return errors.Is(err, service.ErrNotRunning) },
	},
	"the start times out": {
		agentUnit, "agent", keylime.Agent,
		"TimeoutStartSec=5\nExecStartPre=" + helperPath("hang-once"),
		func(err error) bool { return strings.Contains(err.Error(), "restart "+agentUnit+": job failed") },
	},
}

func TestFailedStartIsRolledBack(t *testing.T) {
	for name, tc := range startFailures {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.writeDropIn(tc.unit, "[Service]\n"+tc.dropIn+"\n")
			if tc.unit == agentUnit {
				f.startUnits(tc.unit)
			}
			f.mustRenew(f.newItem(tc.name, tc.profile))
			before := f.snapshotFiles()
			serial := f.servedSerial(tc.unit)

			f.createFlagFile()
			result := f.renew(f.newItem(tc.name, tc.profile))
			if result.err == nil || !tc.want(result.err) {
				t.Fatalf("got %v", result.err)
			}
			t.Logf("after %s: %v", result.elapsed.Round(time.Millisecond), result.err)
			if result.elapsed > 30*time.Second {
				t.Errorf("the error took %s: RestartSec is 120 s, the outage may be 55 s", result.elapsed)
			}
			if result.rollbackErr != nil {
				t.Fatalf("the rollback failed: %v", result.rollbackErr)
			}
			if f.servedSerial(tc.unit) != serial || f.installedSerial(tc.name) != serial {
				t.Error("the old certificate was not restored")
			}
			f.wantProperties(tc.unit, map[string]string{"ActiveState": "active", "SubState": "running", "Result": "success", "NRestarts": "0", "Job": ""})
			f.wantFilesUnchanged(before)
		})
	}
}

// wantFilesUnchanged compares the files on disk with a snapshot. It ignores rejected certificate
// sets, which are kept for inspection.
func (f *fixture) wantFilesUnchanged(before map[string]string) {
	f.t.Helper()
	after := f.snapshotFiles()
	for path, text := range before {
		if after[path] != text {
			f.t.Errorf("%s changed", path)
		}
	}
	for path := range after {
		if _, existed := before[path]; !existed && !strings.Contains(path, "/refused-") {
			f.t.Errorf("leftover file %s", path)
		}
	}
}

// TestRollbackIsNotRateLimited restarts a unit more often than its start limit allows. By default,
// systemd would refuse the sixth start within ten seconds.
func TestRollbackIsNotRateLimited(t *testing.T) {
	f := newFixture(t)
	f.writeDropIn(agentUnit, "[Unit]\nStartLimitIntervalSec=1h\nStartLimitBurst=5\n[Service]\nExecStartPre=+"+helperPath("fail-once")+"\n")
	f.startUnits(agentUnit)
	f.mustRenew(f.newAgentItem())
	serial := f.servedSerial(agentUnit)
	for round := range 4 {
		f.createFlagFile()
		if result := f.renew(f.newAgentItem()); result.err == nil || result.rollbackErr != nil {
			t.Fatalf("round %d: %v; roll back: %v", round, result.err, result.rollbackErr)
		}
		if f.servedSerial(agentUnit) != serial {
			t.Fatalf("round %d: the old certificate was not restored", round)
		}
	}
	f.mustRenew(f.newAgentItem())
}

// TestRollbackOfNonRunningUnit renews the certificate of a unit that is not running
// and fails to start. The rollback must return the unit to its earlier state.
func TestRollbackOfNonRunningUnit(t *testing.T) {
	const failing = "[Service]\nExecStartPre=/bin/false\n"
	t.Run("stopped", func(t *testing.T) {
		f := newFixture(t)
		f.writeDropIn(agentUnit, failing)
		f.wantRenewalRolledBack()
		f.wantProperties(agentUnit, map[string]string{"ActiveState": "inactive", "Job": ""})
	})
	t.Run("waiting for automatic restart", func(t *testing.T) {
		f := newFixture(t)
		f.writeDropIn(agentUnit, failing)
		f.startFailingUnit(agentUnit)
		f.wantRenewalRolledBack()
		f.wantProperties(agentUnit, map[string]string{"ActiveState": "activating", "SubState": "auto-restart"})
	})
}

// wantRenewalRolledBack renews while the Keylime agent cannot start, and checks that the renewal
// fails and restores all files.
func (f *fixture) wantRenewalRolledBack() {
	f.t.Helper()
	before := f.snapshotFiles()
	agent := f.newAgentItemWithVersion()
	result := f.renew(agent)
	if result.err == nil {
		f.t.Fatal("the renewal succeeded, want an error")
	}
	f.t.Logf("%v; roll back: %v", result.err, result.rollbackErr)
	f.wantFilesUnchanged(before)
}

// startFailingUnit starts a unit that fails, and waits until it is in its 120 s restart delay.
func (f *fixture) startFailingUnit(unit string) {
	f.t.Helper()
	f.systemctl("start", "--no-block", unit)
	wait.ForSuccess(f.t, waitTimeout, func(context.Context) error {
		if state := f.unitProperty(unit, "SubState"); state != "auto-restart" {
			return errors.New(unit + " is " + state)
		}
		return nil
	})
}

// TestRenewalSkipsRestartDelay covers a renewal that fixes the reason why a service failed. The
// service must start immediately, without waiting for RestartSec=.
func TestRenewalSkipsRestartDelay(t *testing.T) {
	f := newFixture(t)
	f.writeFile("/etc/keylime/agent.conf.d/10-before.conf", "[agent]\nserver_cert = \"/nonexistent\"\n")
	f.startFailingUnit(agentUnit)
	agent := f.newAgentItemWithVersion()
	f.mustRenew(agent)
	f.wantProperties(agentUnit, map[string]string{"ActiveState": "active", "Result": "success"})
	if f.servedSerial(agentUnit) != f.installedSerial("agent") {
		t.Error("the Keylime agent does not serve the installed certificate")
	}
}

// TestRollbackWorksAfterCancellation cancels the context during a restart, as SIGTERM to omen-agent
// does.
func TestRollbackWorksAfterCancellation(t *testing.T) {
	f := newFixture(t)
	f.writeDropIn(agentUnit, "[Service]\nExecStartPre="+helperPath("hang-once")+"\n")
	f.startUnits(agentUnit)
	f.mustRenew(f.newAgentItem())
	serial := f.servedSerial(agentUnit)

	f.createFlagFile()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	orders := []install.Order{{Installer: f.installer, Items: []install.Item{f.newAgentItem()}}}
	go func() {
		defer cancel()
		// The helper "hang-once" removes the flag file when the unit's start begins to hang.
		_ = wait.Poll(ctx, func(context.Context) error {
			if fileExists(flagFile) {
				return errors.New("the start has not begun")
			}
			return nil
		})
	}()
	d := must.Get(install.Deliver(ctx, orders, func(install.Stage) {}))(t)[0]
	if d.Stage != install.Restarting || !errors.Is(d.Err, context.Canceled) {
		t.Errorf("got %v in stage %s", d.Err, d.Stage)
	}
	if !d.RolledBack {
		t.Errorf("the rollback failed: %v", d.Err)
	}
	f.wantProperties(agentUnit, map[string]string{"ActiveState": "active", "SubState": "running"})
	if f.servedSerial(agentUnit) != serial {
		t.Error("the old certificate was not restored")
	}
}
