// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// runWithSystemd runs a subtest with a fake systemd and a fake clock.
func runWithSystemd(t *testing.T, name string, test func(*testing.T, *fakeSystemd)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newFakeSystemd(t)) })
	})
}

func TestUnitIsRestartedOnlyIfItCannotReload(t *testing.T) {
	for name, tc := range map[string]struct {
		unit, state    string
		canReload      bool
		reload         Reload
		rejected, want string
	}{
		"reloadable":          {"web", "active", true, Reload{}, "", "ReloadUnit web"},
		"already reloading":   {"web", "reloading", true, Reload{}, "", "ReloadUnit web"},
		"refreshing":          {"web", "refreshing", true, Reload{}, "", "ReloadUnit web"},
		"no ExecReload":       {"web", "active", false, Reload{}, "", "RestartUnit web"},
		"stopped":             {"web", "inactive", true, Reload{}, "", "RestartUnit web"},
		"Keylime":             {"keylime_agent", "active", true, Reload{}, "", "RestartUnit keylime_agent"},
		"signal":              {"web", "inactive", true, Reload{Signal: "HUP"}, "", ""},
		"invalid command":     {"web", "inactive", true, Reload{Command: []string{"relative"}}, "", ""},
		"state unreadable":    {"web", "active", true, Reload{}, "Get", ""},
		"settings unreadable": {"web", "active", true, Reload{}, "GetAll", ""},
	} {
		runWithSystemd(t, name, func(t *testing.T, systemd *fakeSystemd) {
			unit := systemd.setUnit(tc.unit, tc.state, map[string]any{"CanReload": tc.canReload})
			systemd.reject(tc.rejected)
			err := unit.Reload(t.Context(), tc.reload)
			if jobs := systemd.takeJobs(); jobs != tc.want || (err != nil) != (tc.want == "") {
				t.Errorf("got %q, %v, want %q", jobs, err, tc.want)
			}
		})
	}
}

func TestReloadCommandReplacesExecReload(t *testing.T) {
	if !canReload(map[string]any{"ActiveState": "active"}, Reload{Command: []string{"reload"}}) {
		t.Error("the unit would be restarted")
	}
}

func TestReloadWaitsForSignalHandlersOfFreshService(t *testing.T) {
	started := uint64((time.Duration(Now()) + time.Hour).Microseconds())
	for kind, want := range map[string]string{"simple": "", "exec": "", "notify": "ReloadUnit web"} {
		runWithSystemd(t, kind, func(t *testing.T, systemd *fakeSystemd) {
			unit := systemd.setUnit("web", "active", map[string]any{"CanReload": true, "Type": kind, "ExecMainStartTimestampMonotonic": started})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := unit.Reload(ctx, Reload{})
			if jobs := systemd.takeJobs(); jobs != want {
				t.Errorf("got %q, %v, want %q", jobs, err, want)
			}
		})
	}
}

func TestUnitInUnknownStateIsNeitherRestartedNorRestored(t *testing.T) {
	systemd := newFakeSystemd(t)
	unit := systemd.setUnit("web", "active", nil)
	systemd.reject("Get")
	if err := unit.Restart(t.Context()); err == nil {
		t.Error("Restart reports success")
	}
	if err := unit.Alive(t.Context()); err == nil || errors.Is(err, ErrNotRunning) {
		t.Errorf("Alive: %v", err)
	}
	must.OK(t, unit.Restore(t.Context()))
	if jobs := systemd.takeJobs(); jobs != "" {
		t.Errorf("got %q", jobs)
	}
	systemd.reject("GetAll")
	if status, err := unit.Status(t.Context()); err == nil {
		t.Errorf("Status: %+v", status)
	}
}

func TestRestoreReturnsUnitToStateBeforeFirstRestart(t *testing.T) {
	for name, tc := range map[string]struct {
		before, after, result, want string
		wantErr                     bool
	}{
		"running":           {"active", "failed", "done", "RestartUnit web", false},
		"stopped":           {"inactive", "active", "done", "StopUnit web", false},
		"starting":          {"activating", "failed", "done", "RestartUnit web", false},
		"fails as before":   {"activating", "activating", "failed", "RestartUnit web", false},
		"no longer retried": {"activating", "failed", "failed", "RestartUnit web", true},
		"no longer starts":  {"active", "activating", "failed", "RestartUnit web", true},
	} {
		runWithSystemd(t, name, func(t *testing.T, systemd *fakeSystemd) {
			unit := systemd.setUnit("web", tc.before, nil)
			must.OK(t, unit.Restart(t.Context()))
			systemd.setUnit("web", tc.after, nil)
			must.OK(t, unit.Restart(t.Context()))
			systemd.takeJobs()
			systemd.finishJobsWith(tc.result)
			err := unit.Restore(t.Context())
			if jobs := systemd.takeJobs(); jobs != tc.want || (err != nil) != tc.wantErr {
				t.Errorf("got %q, %v, want %q", jobs, err, tc.want)
			}
		})
	}
}

func TestRestoreStartsOnlyDependentsThatWereStoppedWithUnit(t *testing.T) {
	for result, want := range map[string]string{"done": "RestartUnit web, StartUnit proxy", "failed": "RestartUnit web"} {
		runWithSystemd(t, result, func(t *testing.T, systemd *fakeSystemd) {
			unit := systemd.setUnit("web", "active", map[string]any{"RequiredBy": []string{"proxy", "idle", "survivor"}, "BoundBy": []string{"proxy"}})
			systemd.setUnit("proxy", "active", nil)
			systemd.setUnit("idle", "inactive", nil)
			systemd.setUnit("survivor", "active", nil)
			must.OK(t, unit.Restart(t.Context()))
			systemd.takeJobs()
			systemd.setUnit("proxy", "inactive", nil)
			systemd.finishJobsWith(result)
			err := unit.Restore(t.Context())
			if jobs := systemd.takeJobs(); jobs != want {
				t.Errorf("got %q, %v, want %q", jobs, err, want)
			}
		})
	}
}

func TestStartedRequiresRunningProcessNewerThanFiles(t *testing.T) {
	for name, tc := range map[string]struct {
		state        string
		microseconds uint64
		want         bool
	}{
		"newer":  {"active", 2000, true},
		"older":  {"active", 500, false},
		"failed": {"failed", 2000, false},
	} {
		runWithSystemd(t, name, func(t *testing.T, systemd *fakeSystemd) {
			unit := systemd.setUnit("web", tc.state, map[string]any{"ExecMainStartTimestampMonotonic": tc.microseconds})
			if got := must.Get(unit.Started(t.Context(), MonotonicTime(time.Millisecond)))(t); got != tc.want {
				t.Errorf("got %t", got)
			}
		})
	}
}

// A start time would make the unit appear stale, and cause a restart.
func TestOnlyRunningProcessHasStartTime(t *testing.T) {
	systemd := newFakeSystemd(t)
	for _, tc := range []struct {
		state   string
		started uint64
		wantErr bool
	}{{"active", 1, false}, {"inactive", 1, true}, {"active", 0, true}} {
		unit := systemd.setUnit("web", tc.state, map[string]any{"ExecMainStartTimestamp": tc.started})
		if _, err := unit.Since(t.Context()); (err != nil) != tc.wantErr {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}

func TestChooseUnitSelectsUnitInUse(t *testing.T) {
	masked := map[string]any{"LoadState": "masked"}
	missing := map[string]any{"LoadState": "not-found"}
	command := Spec{Start: []string{"start"}}
	for name, tc := range map[string]struct {
		spec           Spec
		stateA, stateB string
		propertiesA    map[string]any
		want           string
		wantErr        error
	}{
		"first is running":         {Spec{}, "active", "inactive", nil, "a", nil},
		"second is running":        {Spec{}, "inactive", "active", nil, "b", nil},
		"none is running":          {Spec{}, "inactive", "inactive", nil, "a", nil},
		"both are running":         {Spec{}, "active", "active", nil, "", ErrSeveral},
		"alias":                    {Spec{}, "active", "active", map[string]any{"Id": "b"}, "a", nil},
		"configured":               {Spec{Unit: "b", Start: command.Start}, "active", "inactive", nil, "b", nil},
		"configured but missing":   {Spec{Unit: "a", Masked: true}, "inactive", "active", missing, "", ErrNotFound},
		"missing":                  {Spec{}, "inactive", "", missing, "", nil},
		"masked":                   {Spec{}, "inactive", "", masked, "", ErrNotFound},
		"masked and accepted":      {Spec{Masked: true}, "inactive", "", masked, "a", nil},
		"command and masked unit":  {command, "inactive", "", masked, "", nil},
		"command and unused units": {command, "inactive", "failed", nil, "", nil},
		"command and running unit": {command, "active", "", nil, "a", nil},
		"command and enabled unit": {command, "inactive", "", map[string]any{"UnitFileState": "enabled"}, "a", nil},
	} {
		runWithSystemd(t, name, func(t *testing.T, systemd *fakeSystemd) {
			tc.spec.Root = t.TempDir()
			tc.spec.Units = []string{systemd.setUnit("a", tc.stateA, tc.propertiesA).name}
			if tc.stateB != "" {
				tc.spec.Units = append(tc.spec.Units, systemd.setUnit("b", tc.stateB, nil).name)
			}
			unit, err := chooseUnit(t.Context(), systemd.bus, tc.spec)
			got := ""
			if unit != nil {
				got = unit.name
			}
			if got != tc.want || !errors.Is(err, tc.wantErr) {
				t.Errorf("got %q, %v, want %q, %v", got, err, tc.want, tc.wantErr)
			}
			systemd.reject("GetAll")
			if _, err := chooseUnit(t.Context(), systemd.bus, tc.spec); err == nil {
				t.Error("an unreadable unit counts as absent")
			}
		})
	}
}

func TestStartablePredictsFailedStartOfUnit(t *testing.T) {
	type command struct {
		Path        string
		Argv, Flags []string
	}
	type credential struct{ Name, Source string }
	type reportedCondition struct {
		Name              string
		Triggers, Negated bool
		Parameter         string
		Result            int32
	}
	missing := t.TempDir() + "/missing"
	// Each condition is unmet, because the fake reports no transient unit as running.
	conditions := []reportedCondition{{Name: "ConditionPathExists", Parameter: missing}}
	for name, tc := range map[string]struct {
		properties        map[string]any
		wantErr, wantHeld bool
	}{
		"startable":                     {},
		"masked":                        {map[string]any{"LoadState": "masked"}, true, true},
		"invalid":                       {map[string]any{"LoadState": "bad-setting"}, true, false},
		"no program":                    {map[string]any{"ExecStartEx": []command{}}, true, false},
		"missing program":               {map[string]any{"ExecStartEx": []command{{Path: missing}}}, true, false},
		"optional program":              {map[string]any{"ExecStartEx": []command{{Path: missing, Flags: []string{"ignore-failure"}}}}, false, false},
		"hidden files":                  {map[string]any{"InaccessiblePaths": []string{"/etc"}}, true, false},
		"own root, with credentials":    {map[string]any{"RootDirectory": "/srv", "ExecStartEx": []command{{Path: missing}}, "LoadCredential": []credential{{"tls", "/etc/web"}}}, false, false},
		"refuses a start":               {map[string]any{"RefuseManualStart": true}, true, true},
		"refuses a stop":                {map[string]any{"RefuseManualStop": true}, true, true},
		"unmet condition":               {map[string]any{"Conditions": conditions}, true, true},
		"unmet trigger":                 {map[string]any{"Asserts": []reportedCondition{{Name: "AssertPathExists", Triggers: true}}}, true, true},
		"unmet condition while stopped": {map[string]any{"Conditions": conditions, "ActiveState": "inactive"}, false, false},
	} {
		runWithSystemd(t, name, func(t *testing.T, systemd *fakeSystemd) {
			properties := map[string]any{"ExecStartEx": []command{{Path: "web"}}}
			maps.Copy(properties, tc.properties)
			err := systemd.setUnit("web", "active", properties).Startable(t.Context(), []string{"/etc/web"})
			if (err != nil) != tc.wantErr || errors.As(err, new(HeldError)) != tc.wantHeld {
				t.Errorf("got %v", err)
			}
		})
	}
}
