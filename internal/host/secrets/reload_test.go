// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"context"
	"errors"
	"math"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/testutil/wait"
)

// A fakeService reports a fixed status, and records what it is asked to do.
type fakeService struct {
	service.Untouched
	activity                           service.Activity
	enabled, hasStarted, stopsAtReload bool
	statusErr, startedErr, actionErr   error
	action                             string
}

func (s *fakeService) Status(context.Context) (service.Status, error) {
	return service.Status{Activity: s.activity, Enabled: s.enabled}, s.statusErr
}

func (s *fakeService) Started(context.Context, service.MonotonicTime) (bool, error) {
	return s.hasStarted, s.startedErr
}

func (s *fakeService) Restart(context.Context) error {
	s.action += config.ActionRestart
	return s.actionErr
}

func (s *fakeService) Reload(context.Context, service.Reload) error {
	s.action += config.ActionReload
	if s.stopsAtReload {
		s.activity = service.Stopped
	}
	return s.actionErr
}

func (s *fakeService) Alive(context.Context) error {
	if s.activity != service.Running {
		return service.ErrNotRunning
	}
	return nil
}

func TestServiceIsRestartedOnlyIfItNeedsNewValue(t *testing.T) {
	failure := errors.New("no response")
	running, failed := fakeService{activity: service.Running}, fakeService{activity: service.Failed, enabled: true}
	changed := withProgress(deliveryProgress{PendingSince: 1})
	accessOnly := withProgress(deliveryProgress{PendingSince: 1, AccessOnly: true})
	useReload := func(f *fixture) { f.secret.Service.Action = config.ActionReload }
	useCommand := func(f *fixture) { f.secret.Service.Reload = []string{"/bin/hook"} }
	failedBefore := func(f *fixture) { f.state.setRecord("wifi", Record{Service: new(step.Failure)}) }
	blockProgress := func(f *fixture) { blockWrites(f.t, f.progressPath("wifi")) }
	for name, tc := range map[string]struct {
		changes     changes
		service     fakeService
		wantAction  string
		wantPending bool
	}{
		"restart":                       {changes{changed, useUnit}, running, "restart", false},
		"reload":                        {changes{changed, useReload}, running, "reload", false},
		"reload cannot be recorded":     {changes{changed, useReload, blockProgress}, running, "", true},
		"command stops the unit":        {changes{changed, useReload, useCommand}, fakeService{activity: service.Running, stopsAtReload: true}, "reloadrestart", true},
		"no change":                     {nil, running, "", false},
		"half written":                  {changes{withProgress(deliveryProgress{PendingSince: 1, Writing: true})}, running, "", true},
		"stopped":                       {changes{changed}, fakeService{activity: service.Stopped}, "", false},
		"starting":                      {changes{changed}, fakeService{activity: service.Starting}, "", true},
		"started since":                 {changes{changed}, fakeService{hasStarted: true}, "", false},
		"unknown status":                {changes{changed}, fakeService{statusErr: failure}, "", true},
		"unknown start time":            {changes{changed}, fakeService{startedErr: failure}, "", true},
		"restart fails":                 {changes{changed, useUnit}, fakeService{actionErr: failure}, "restart", true},
		"fails after the restart":       {changes{changed, useUnit}, failed, "restart", true},
		"failed and disabled":           {changes{changed}, fakeService{activity: service.Failed}, "", false},
		"failed with an earlier value":  {changes{changed, failedBefore}, fakeService{activity: service.Failed}, "restart", false},
		"new owner":                     {changes{accessOnly}, running, "", false},
		"new owner of a failed service": {changes{accessOnly}, failed, "restart", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := tc.changes.newFixture(t)
			err := f.reloadIfPending(t.Context(), f.secret, &tc.service, unitReloads{})
			if tc.service.action != tc.wantAction || (f.pending() != "") != tc.wantPending {
				t.Errorf("%s: got the action %q and the pending change %q: %v", name, tc.service.action, f.pending(), err)
			}
		})
	}
}

func TestUnitIsReloadedOnceForSecretsThatChangeTogether(t *testing.T) {
	const earlier, later = 1, math.MaxInt64
	for name, tc := range map[string]struct {
		changedAt service.MonotonicTime
		command   []string
		actionErr error
		want      int
	}{
		"own reload":               {changedAt: earlier, want: 1},
		"changed after the reload": {changedAt: later, want: 10},
		"reload fails":             {changedAt: earlier, actionErr: errors.New("failed"), want: 10},
		"command":                  {changedAt: earlier, command: []string{"/bin/hook"}, want: 10},
	} {
		synctest.Test(t, func(t *testing.T) {
			svc := &fakeService{activity: service.Running, actionErr: tc.actionErr}
			reloads := unitReloads{}
			for range 10 {
				f := changes{withProgress(deliveryProgress{PendingSince: tc.changedAt})}.newFixture(t)
				f.secret.Service = config.SecretService{Action: config.ActionReload, Reload: tc.command}
				if err := f.reloadIfPending(t.Context(), f.secret, svc, reloads); (f.pending() != "") != (tc.actionErr != nil) {
					t.Errorf("%s: got the pending change %q: %v", name, f.pending(), err)
				}
			}
			if got := strings.Count(svc.action, config.ActionReload); got != tc.want {
				t.Errorf("%s: got %d reloads, want %d", name, got, tc.want)
			}
		})
	}
}

func TestReloadCommandRunsOnlyForPendingChange(t *testing.T) {
	for name, tc := range map[string]struct {
		change           func(*fixture)
		wantRun, wantErr bool
	}{
		"pending":             {func(*fixture) {}, true, false},
		"no action":           {useNoAction, false, false},
		"renewal is running":  {breakTPM, false, true},
		"unreadable progress": {hideProgress, false, true},
		"missing unit":        {useUnit, false, true},
		"missing unit without change": {func(f *fixture) {
			useUnit(f)
			f.setProgress(deliveryProgress{})
		}, false, false},
	} {
		f := newFixture(t)
		marker := f.Root + "/reloaded"
		f.secret.Service = config.SecretService{Action: config.ActionReload, Reload: []string{"/bin/mkdir", marker}}
		must.OK(t, f.store("new"))
		tc.change(f)
		err := f.ReloadServices(t.Context())
		if ran := statedir.MayExist(marker); ran != tc.wantRun || (err != nil) != tc.wantErr {
			t.Errorf("%s: the command ran: %t, %v", name, ran, err)
		}
	}
}

func TestNewerChangeStaysPending(t *testing.T) {
	f := newFixture(t)
	f.setProgress(deliveryProgress{PendingSince: 2})
	must.OK(t, f.updateIfPending(t.Context(), "wifi", 1, func(p *deliveryProgress) { p.PendingSince = 0 }))
	if f.pending() == "" {
		t.Error("the reload for an older change has cleared the newer change")
	}
}

func TestStartingUnitIsPostponedBeforeAnyLock(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	f := changes{useUnit, breakTPM}.newFixture(t)
	f.Root = "/"
	writeFile(t, f.progressPath("wifi"), `{"untold": 1}`)
	for state, want := range map[string]error{"activating": nil, "active": f.tpmErr} {
		systemd.SetUnit(f.secret.Service.Unit, systemdtest.Properties{"ActiveState": state})
		if err := f.ReloadServices(t.Context()); !errors.Is(err, want) {
			t.Errorf("%s: got the error %v, want %v", state, err, want)
		}
	}
	systemd.Fail("GetAll")
	if err := f.ReloadServices(t.Context()); err == nil || f.pending() == "" || systemd.TakeCalls() != "" {
		t.Errorf("a unit in an unknown state counts as restarted: %v", err)
	}
}

func TestUnitThatKeepsRestartingHasNotLoadedSecret(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	f := changes{useUnit}.newFixture(t)
	setRestarts := func(count uint32) {
		systemd.SetUnit(f.secret.Service.Unit, systemdtest.Properties{"ActiveState": "active", "NRestarts": count})
	}
	restarts := uint32(3)
	setRestarts(restarts)
	unit := must.Get(service.Find(t.Context(), service.Spec{Root: "/", Unit: f.secret.Service.Unit}))(t)
	defer unit.Close()
	must.OK(t, checkStillRunning(t.Context(), f.secret, unit, deliveryProgress{})) // earlier restarts do not count

	done := make(chan error, 1)
	go func() { done <- checkStillRunning(t.Context(), f.secret, unit, deliveryProgress{}) }()
	wait.For(t, time.Minute, "the check to end", func() bool {
		restarts++
		setRestarts(restarts)
		return len(done) > 0
	})
	if err := <-done; err == nil || !strings.Contains(err.Error(), "systemd restarted it") {
		t.Errorf("got %v", err)
	}
}

func TestReloadWaitsOnlyForCommandOfOlderValue(t *testing.T) {
	const script = `echo >>"$0/starts"; while [ -e "$0/hold" ]; do sleep 0.02; done`
	f := newFixture(t)
	f.secret.Service = config.SecretService{Action: config.ActionReload, Reload: []string{"/bin/sh", "-c", script, f.Root}}
	writeFile(t, f.Root+"/hold", "")
	must.OK(t, f.store("older"))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- f.ReloadServices(ctx) }()
	wait.For(t, time.Minute, "the reload command to start", func() bool { return statedir.MayExist(f.Root + "/starts") })
	cancel() // the command keeps running
	must.OK(t, <-done)

	for startedFor, want := range map[service.MonotonicTime]string{0: "reload", 1: "", 2: "reload"} {
		synctest.Test(t, func(t *testing.T) {
			svc := new(fakeService)
			err := f.reload(t.Context(), f.secret, svc, deliveryProgress{PendingSince: 2, ReloadStartedFor: startedFor})
			if svc.action != want {
				t.Errorf("started for change %d of 2: got the action %q: %v", startedFor, svc.action, err)
			}
		})
	}

	must.OK(t, f.store("newer"))
	must.OK(t, os.Remove(f.Root+"/hold"))
	must.OK(t, service.Reload{Command: f.secret.Service.Reload}.Await(t.Context(), f.Root, time.Minute))
	must.OK(t, f.ReloadServices(t.Context()))
	if starts := must.Get(os.ReadFile(f.Root + "/starts"))(t); len(starts) != 2 {
		t.Errorf("the command ran %d times for two values", len(starts))
	}
}

func TestUnitThatFailedCommandStoppedIsStarted(t *testing.T) {
	for stops, want := range map[bool]string{true: "reloadrestart", false: "reload"} {
		f := changes{withProgress(deliveryProgress{PendingSince: 1})}.newFixture(t)
		f.secret.Service.Action = config.ActionReload
		f.secret.Service.Reload = []string{"/bin/false"}
		svc := &fakeService{activity: service.Running, stopsAtReload: stops, actionErr: &service.ReloadError{Err: os.ErrInvalid}}
		if err := f.reloadIfPending(t.Context(), f.secret, svc, unitReloads{}); err == nil || svc.action != want {
			t.Errorf("stops: %t: got the actions %q and the error %v", stops, svc.action, err)
		}
	}
}

func TestUnitThatSlowCommandStoppedStaysPending(t *testing.T) {
	progress := deliveryProgress{PendingSince: 1, ReloadStartedFor: 1}
	f := changes{withProgress(progress)}.newFixture(t)
	flag := t.TempDir() + "/flag"
	command := service.Reload{Command: []string{"/bin/sh", "-c", `touch "$0"; while [ -e "$0" ]; do sleep 0.05; done; false`, flag}}
	f.secret.Service.Reload = command.Command
	runner := must.Get(service.Find(t.Context(), service.Spec{Root: f.Root, Reload: command}))(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- runner.Reload(ctx, command) }()
	wait.For(t, time.Minute, "the command to start", func() bool {
		_, err := os.Stat(flag)
		return err == nil
	})
	cancel()
	<-done

	stopped := &fakeService{activity: service.Stopped}
	if _, err := f.needsReload(t.Context(), f.secret, stopped, progress); !errors.As(err, new(*service.UnfinishedError)) {
		t.Errorf("while the command runs: %v", err)
	}
	must.OK(t, os.Remove(flag))
	must.OK(t, command.Await(t.Context(), f.Root, time.Minute))
	for _, want := range []bool{true, false} { // a later stop is the operator's
		if got := must.Get(f.needsReload(t.Context(), f.secret, stopped, progress))(t); got != want {
			t.Errorf("starts the unit: %t, want %t", got, want)
		}
	}
}
