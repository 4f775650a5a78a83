// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"os"
	"testing"
	"time"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestDelayedUnitIsStartingAndIsNotRestartedEarly(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	systemd.SetUnit("other.service", systemdtest.Properties{"ActiveState": "inactive"})
	systemd.SetUnit("late.service", systemdtest.Properties{"ActiveState": "inactive", "DropInPaths": []string{"/run/late.service.d/" + unitfile.DelayDropIn}})
	find := func(name string) Controller {
		unit := must.Get(Find(t.Context(), Spec{Root: "/", Unit: name}))(t)
		t.Cleanup(unit.Close)
		return unit
	}
	late := find("late.service")
	wantActivity := func(unit Controller, want Activity) {
		t.Helper()
		if got := must.Get(StatusOf(t.Context(), unit))(t).Activity; got != want || IsDelayed(t.Context(), unit) != (want == Starting) {
			t.Errorf("%s is %v, want %v", unit.Name(), got, want)
		}
	}
	wantActivity(late, Stopped)
	must.OK(t, os.Mkdir(unitfile.DelayMarker, 0o755))
	wantActivity(late, Starting)
	wantActivity(find("other.service"), Stopped)
	for name, act := range map[string]func(context.Context) error{
		"Restart": late.Restart,
		"Started": func(ctx context.Context) error {
			_, err := late.Started(ctx, Now())
			return err
		},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		if err := act(ctx); ctx.Err() == nil || systemd.TakeCalls() != "" {
			t.Errorf("%s has not waited for the delay: %v", name, err)
		}
		cancel()
	}
	must.OK(t, os.Remove(unitfile.DelayMarker))
	must.OK(t, late.Restart(t.Context()))
	if calls := systemd.TakeCalls(); calls != "RestartUnit" {
		t.Errorf("after the delay, systemd got %q", calls)
	}
}
