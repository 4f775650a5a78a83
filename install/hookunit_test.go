// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func hooked(f *serviceFixture) {
	reloadable(f)
	f.svc.reload.Command = []string{"/srv/hook"}
	f.svc.hookUnit = f.recordingController
	f.svc.initialState.hookUnitRan = true
}

func stoppedByHook(f *serviceFixture) { f.afterAction = func() { stoppedNow(f) } }

func TestRollbackStartsUnitThatHookStopped(t *testing.T) {
	restore := func(ctx context.Context, f *serviceFixture) error {
		return restoreService(ctx, f.hs, f.change, f.svc, f.hs.current)
	}
	stopped := combined(hooked, stoppedByHook)
	runServiceCases(t, restore, map[string]serviceCase{
		"still running":   {edit: hooked, wantActions: "reload"},
		"stopped":         {edit: stopped, wantActions: "reload restart"},
		"start fails":     {edit: combined(stopped, failingAction), wantActions: "reload restart", wantErr: true},
		"was not running": {edit: combined(stopped, func(f *serviceFixture) { f.svc.initialState.hookUnitRan = false }), wantActions: "reload"},
		"unknown state":   {edit: combined(stopped, func(f *serviceFixture) { f.statusErr = errController }), wantActions: "reload"},
		"hook still runs": {edit: combined(stopped, func(f *serviceFixture) { f.actionErr = &service.UnfinishedError{} }), wantActions: "reload", wantErr: true},
	})

	f := newServiceFixture(t)
	combined(hooked, stoppedNow)(f)
	f.change.restarted = f.hs.services
	if err := f.change.rollBack(t.Context(), f.hs); !errors.Is(err, ErrRollbackImpossible) || len(f.actions) != 1 {
		t.Errorf("without previous files: got the actions %v and the error %v", f.actions, err)
	}
	f.serve(t, newTestHost(t).webItem())
	if isLeftDown(t.Context(), f.svc) {
		t.Error("the unit would be started next to the process that has its port")
	}
}

func TestHookThatLeavesUnitDownFailsInstallation(t *testing.T) {
	restart := func(ctx context.Context, f *serviceFixture) error {
		_, _, err := restartService(ctx, f.hs, f.change, f.svc)
		return err
	}
	resumed := func(f *serviceFixture) { f.change.restarted = f.hs.services }
	leftDown := func(f *serviceFixture) { f.hs.journal = &record.Journal{From: 1, To: 2, Services: []string{General}} }
	runServiceCases(t, restart, map[string]serviceCase{
		"still running":        {edit: hooked, wantActions: "reload"},
		"stopped by the hook":  {edit: combined(hooked, stoppedByHook), wantActions: "reload", wantErr: true},
		"by a slow hook":       {edit: combined(hooked, stoppedNow, resumed), wantErr: true},
		"by the operator":      {edit: combined(hooked, stoppedNow)},
		"by an earlier change": {edit: combined(reloadable, unobservable, closedPort, leftDown), wantActions: "reload"},
	})
}

func TestJournalKeepsStateOfProfileUnit(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	systemd := systemdtest.Start(t)
	for state, want := range map[string]string{"active": "RestartUnit", "inactive": ""} {
		systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": state})
		f := newServiceFixture(t)
		f.hs.generalMember.item = Item{Name: "web", ProfileUnit: "web.service", Service: Service{Action: ActReload, Reload: []string{"/bin/false"}, Probe: "127.0.0.1:8443"}}
		svc := must.Get(findService(t.Context(), s.installer.config(), f.hs.generalMember))(t)
		defer svc.close()
		svc.initialState = observe(t.Context(), f.hs, svc)
		f.change.journal = &record.Journal{Version: record.JournalVersion, From: 1, To: 2, Services: []string{General}}
		must.OK(t, recordPendingReload(f.hs, f.change, svc, time.Now()))

		systemd.SetUnit("web.service", nil)
		svc.initialState = observationFromJournal(svc, must.Get(peekJournal(f.hs.config))(t).Reload.Before)
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		if isLeftDown(canceled, svc) != (want != "") {
			t.Errorf("%s before the hook: an interruption changes the result", state)
		}
		must.OK(t, startIfLeftDown(t.Context(), f.hs, svc))
		if got := systemd.TakeCalls(); got != want {
			t.Errorf("%s before the hook: got %q", state, got)
		}
		f.hs.journal = f.change.journal
		if restartIfDown(t.Context(), f.hs, svc) == nil {
			t.Error("a service with a closed port counts as running again")
		}
	}
}

// omen-agent.service keeps its old settings while a join tries a new reload command.
func TestProcessWithOtherSettingsWaitsForReloadCommand(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSlowReloadFixture(t)
	s.item.Service = Service{Action: ActReload, Reload: []string{"/bin/sh", "-c", "while [ ! -e /srv/go-on ]; do sleep 0.05; done"}}
	if d := s.deliver(s.newItem()); d.Reloading == nil || s.installer.Reloading().Command != "/bin/sh" {
		t.Fatalf("got %+v", d)
	}
	s.item.Service.Reload = []string{"/bin/true"}
	must.OK(t, s.resume().Err)
	s.checkNothingPending()
}

func TestHookDoesNotRunWhileItsUnitIsUnknown(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	systemd := systemdtest.Start(t)
	systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": "active"})
	s.item.ProfileUnit = "web.service"
	s.item.Service = Service{Action: ActReload, Reload: []string{"/bin/true"}}
	for _, method := range []string{"GetAll", "Get"} { // the first finds the unit, and the second reads its state
		systemd.Fail(method)
		if d := deliverItem(t, s.installer, s.newItem()); d.Stage != Installing || !strings.Contains(fmt.Sprint(d.Err), method+" failed") {
			t.Errorf("%s: got %+v", method, d)
		}
	}
}
