// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// blockingReloadScript records each start, and blocks until the test creates the .go-on file. It
// fails if the .fails file exists.
const blockingReloadScript = `#!/bin/sh
echo >>"$0.starts"
while [ ! -e "$0.go-on" ]; do sleep 0.05; done
rm "$0.go-on"
[ ! -e "$0.fails" ]
`

// newAgentWithSlowReload is like newAgentWithThreeSets, but the set "web" uses blockingReloadScript
// as its reload command.
func newAgentWithSlowReload(t *testing.T) (a *Agent, script string) {
	t.Helper()
	a, _ = newAgentWithThreeSets(t)
	script = filepath.Join(t.TempDir(), "restart-stack")
	writeFileWithParents(t, script, blockingReloadScript)
	must.OK(t, os.Chmod(script, 0o755))
	a.config.Certificates[1].Service = config.Service{Action: config.ActionReload, Reload: []string{script}}
	a.installer.Outage = time.Second // shortened from 30 seconds
	a.IsDaemon = true
	t.Cleanup(func() {
		for round := 0; a.sets()[1].installer.Reloading() != nil; round++ {
			if round == 10 {
				t.Fatal("the installation does not end")
			}
			writeFileWithParents(t, script+".go-on", "")
			must.OK(t, a.sets()[1].installer.AwaitReload(context.Background(), a.sets()[1].items))
			a.finishReload(context.Background(), a.sets()[1])
		}
	})
	return a, script
}

// The status must show the running reload command, and the set must be verified after the command
// exits.
func TestSlowReloadDoesNotBlockOtherSets(t *testing.T) {
	a, script := newAgentWithSlowReload(t)
	must.OK(t, a.renewOffline(t))
	status, err := a.Status()
	if err != nil || len(status.Reloading) != 1 || status.Reloading[0].Certificate != "web" || status.Reloading[0].Command != script || status.Reloading[0].Ended || status.Interrupted || !status.NextRenewal.After(a.now()) {
		t.Fatalf("%+v, %v", status, err)
	}
	if r := a.newSignedRenewal(t); len(r.orders) != 2 || r.orderOf("web") != nil {
		t.Errorf("orders: %v", r.orders)
	}
	if _, err := a.Renew(t.Context(), []Reason{{causeSchedule, "web"}}); !errors.Is(err, install.ErrReloading) || a.State().Failure != nil {
		t.Errorf("web alone: %v", err)
	}
	if err := a.renewOffline(t, "other"); err != nil {
		t.Errorf("meanwhile: %v", err)
	}
	if !mustReconcile(t, a).RecheckSoon {
		t.Error("no recheck is requested while the command runs")
	}
	writeFileWithParents(t, script+".go-on", "")
	web := a.sets()[1]
	err = web.installer.AwaitReload(t.Context(), web.items)
	if status, statusErr := a.Status(); statusErr != nil || len(status.Reloading) != 1 || !status.Reloading[0].Ended {
		t.Errorf("before the next pass: %+v, %v", status, statusErr)
	}
	if err != nil || mustReconcile(t, a).RecheckSoon {
		t.Errorf("a recheck is still requested after the command has exited: %v", err)
	}
	if status, err = a.Status(); err != nil || len(status.Reloading) > 0 || status.Interrupted || status.Generations["web"] != 1 {
		t.Errorf("%+v, %v", status, err)
	}
}

// The rollback runs the same reload command again. The agent records the failure as a failed
// renewal.
func TestSlowReloadFailureTriggersRollback(t *testing.T) {
	a, script := newAgentWithSlowReload(t)
	writeFileWithParents(t, script+".go-on", "")
	a.IsDaemon = false
	must.OK(t, a.renewOffline(t))
	a.IsDaemon = true
	writeFileWithParents(t, script+".fails", "")
	must.OK(t, a.renewOffline(t, "web"))
	web := a.sets()[1]
	for range 2 { // once for the failing reload, and once for the rollback
		writeFileWithParents(t, script+".go-on", "")
		must.OK(t, web.installer.AwaitReload(t.Context(), web.items))
		mustReconcile(t, a)
		must.OK(t, os.RemoveAll(script+".fails"))
	}
	status, err := a.Status()
	if err != nil || len(status.Reloading) > 0 || status.Generations["web"] != 1 || status.Failure == nil || status.Failure.Step != StepReload || status.CooldownUntil.IsZero() {
		t.Errorf("%+v, %v", status, err)
	}
	if plan := mustReconcile(t, a).Next; !plan.At.Equal(status.CooldownUntil) || !slices.Equal(plan.Reasons, []Reason{{causeConfigChanged, "web"}}) {
		t.Errorf("to renew again: %v", plan)
	}
}

// A one-shot renewal waits for the reload command. If that renewal is canceled, the command keeps
// running. The next renewal must wait for the command instead of starting it again.
func TestRenewWaitsForRunningReloadCommand(t *testing.T) {
	a, script := newAgentWithSlowReload(t)
	a.IsDaemon = false
	ctx, cancel := context.WithCancel(t.Context())
	r := a.newSignedRenewal(t)
	done := make(chan error, 1)
	go func() { _, err := r.deploy(ctx); done <- err }()
	// Wait for the script itself, because the install journal lists the command before it starts.
	wait.For(t, 5*time.Minute, "the reload command to start", func() bool {
		if fileExists(script + ".starts") {
			return true
		}
		select {
		case err := <-done:
			t.Fatalf("the command did not start: %v", err)
		default:
		}
		return false
	})
	cancel()
	if err := <-done; err == nil || a.sets()[1].installer.Reloading() == nil {
		t.Errorf("interrupted: %v", err)
	}
	time.AfterFunc(time.Second, func() { writeFileWithParents(t, script+".go-on", "") })
	if err := a.newRenewal().createOrders(t.Context()); err != nil || a.sets()[1].installer.Reloading() != nil {
		t.Errorf("the next renewal: %v", err)
	}
	if starts, err := os.ReadFile(script + ".starts"); err != nil || len(starts) != 1 {
		t.Errorf("started %d times, %v", len(starts), err)
	}
}
