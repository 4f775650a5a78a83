// SPDX-License-Identifier: Apache-2.0

package service

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// The tests that run commands under a real systemd are in test/systemd.

func TestExitError(t *testing.T) {
	for want, properties := range map[string]map[string]any{
		"exit status 3":              {"Result": "exit-code", "ExecMainStatus": int32(3)},
		"signal: segmentation fault": {"Result": "core-dump", "ExecMainStatus": int32(11)},
		"signal: killed":             {"Result": "signal", "ExecMainStatus": int32(9)},
		"systemd: oom-kill":          {"Result": "oom-kill"},
		"systemd: resources":         {"Result": "resources", "ExecMainStatus": int32(0)},
	} {
		if got := exitError(properties).Error(); got != want {
			t.Errorf("%q, not %q", got, want)
		}
	}
}

func TestEscapeVariables(t *testing.T) {
	command := []string{"/bin/$x", "$HOME", "${HOME}", "$$", "%n"}
	if got := strings.Join(escapeVariables(command), " "); got != "/bin/$$x $$HOME $${HOME} $$$$ %n" {
		t.Errorf("got %s", got)
	}
}

// Without its record, a running command would be started a second time.
func TestReloadUnitStartsOnlyIfRecorded(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := newFakeSystemd(t)
	systemd.becomeSystemBus(t)
	log := must.Get(os.Create("/run/log"))(t)
	defer log.Close()
	for file, want := range map[runFile]bool{"/run/reload": true, "/run/log/reload": false} {
		err := Reload{Command: []string{"/usr/bin/true"}}.startUnit(t.Context(), file, log)
		if jobs := systemd.takeJobs(); (jobs != "") != want || (err == nil) != want {
			t.Errorf("%s: jobs %q, %v", file, jobs, err)
		}
	}
}

func TestReloadUnitHasEndedOnlyIfStoppedWithoutJob(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := newFakeSystemd(t)
	systemd.becomeSystemBus(t)
	for _, tc := range []struct {
		state         string
		job           uint32
		ended, failed bool
	}{
		{"inactive", 0, true, false},
		{"inactive", 7, false, false},
		{"activating", 0, false, false},
		{"failed", 0, true, true},
		{"failed", 7, false, false},
	} {
		systemd.setUnit("reload.service", tc.state, map[string]any{"Job": struct{ ID uint32 }{tc.job}})
		if ended, err := unitResult(t.Context(), "reload.service"); ended != tc.ended || (err != nil) != tc.failed {
			t.Errorf("%+v: got %t, %v", tc, ended, err)
		}
	}
}
