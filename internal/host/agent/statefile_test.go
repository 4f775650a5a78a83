// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

func newAgentWithStateDir(dir string) *Agent {
	return newTestAgent(&config.Config{Seal: config.Seal{Bank: "sha256", PCRs: []int{7}}}, &install.Installer{Root: dir}, filepath.Join(dir, "state"))
}

// wantStateFiles checks that the state directory contains exactly the given files, each with mode
// 0600.
func wantStateFiles(t *testing.T, a *Agent, want ...string) {
	t.Helper()
	entries, err := os.ReadDir(a.tpm.StateDir)
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
		if info, err := entry.Info(); err != nil || info.Mode() != 0o600 {
			t.Errorf("%s: %v, %v", entry.Name(), info, err)
		}
	}
	if err != nil || !slices.Equal(names, want) {
		t.Errorf("files %v, want %v: %v", names, want, err)
	}
}

// State files from v0.1 and v0.2 must load identically before and after their migration to
// status.json.
func TestLegacyStateFilesAreMigrated(t *testing.T) {
	for _, version := range []string{"", `"version":1,`} {
		a := newAgentWithStateDir(t.TempDir())
		a.updateStateOrWarn(func(saved *stateFile) { saved.Applied = &appliedConfig{Configuration: "before a downgrade"} })
		for name, content := range map[string]string{
			"status.json":    `{%s"host":"spire"}`,
			"applied.json":   `{%s"configuration":"ab","ak":"cd"}`,
			"refused.json":   `{%s"configuration":"ab","until":"2100-01-01T00:00:00Z","failure":{"step":"probe"}}`,
			"announced.json": `[{%s"bank":"sha256","values":{"7":"ef"},"until":"2100-01-01T00:00:00Z"},{"until":"2000-01-01T00:00:00Z"}]`,
			"sinks.json":     `{"/run/app":{%s"role":"app"}}`,
			"names-web.json": `{%s"dns":["web.test"]}`,
			"names-bad.json": `{%s`,
			"other.json":     `%s`,
			host.RecordName:  `%s`,
		} {
			writePrivateFile(t, filepath.Join(a.tpm.StateDir, name), fmt.Sprintf(content, version))
		}
		for range 2 {
			saved := a.loadState()
			if saved.Host != "spire" || *saved.Applied != (appliedConfig{Configuration: "ab", AK: "cd"}) || saved.Cooldown.Until.Year() != 2100 || len(saved.Announced) != 1 ||
				saved.Announced[0].Values[7] != "ef" || saved.Sinks["/run/app"].Role != "app" || len(saved.Names) != 1 || saved.Names["web"].DNS[0] != "web.test" {
				t.Errorf("%+v", saved)
			}
			a.updateStateOrWarn(func(*stateFile) {})
		}
		wantStateFiles(t, a, announcementsFileName, "other.json", stateFileName, host.RecordName)
	}
}

func TestAnnouncementsSurviveCorruptStateFile(t *testing.T) {
	a := newAgentWithStateDir(t.TempDir())
	a.newRenewal().recordResult(t.Context(), &Outcome{Host: "spire"}, nil)
	var status map[string]any
	var announced []Announcement
	must.OK(t, a.Announce([]string{"7=" + strings.Repeat("ab", 32)}))
	must.OK(t, statedir.ReadJSON(filepath.Join(a.tpm.StateDir, "status.json"), &status))
	must.OK(t, statedir.ReadJSON(filepath.Join(a.tpm.StateDir, "announced.json"), &announced))
	if status["version"] != 1.0 || status["host"] != "spire" || len(announced) != 1 {
		t.Errorf("%v, %v", status, announced)
	}
	writePrivateFile(t, filepath.Join(a.tpm.StateDir, stateFileName), "")
	if len(a.Announcements()) != 1 {
		t.Error("the announcement is lost with status.json")
	}
	if err := a.ClearAnnouncements(); err != nil || a.Announcements() != nil {
		t.Errorf("%v, %v", a.Announcements(), err)
	}
	wantStateFiles(t, a, stateFileName)
}

// The next reconcile pass also replaces the corrupt file.
func TestCorruptStateFileCausesNoRenewal(t *testing.T) {
	a, _ := newAgentWithInstalledSets(t)
	for _, content := range []string{"", "{half", "null", `{"applied":{"configuration":7}}`, `{"version":2,"applied":{"configuration":"ab"}}`} {
		writePrivateFile(t, filepath.Join(a.tpm.StateDir, stateFileName), content)
		wantDue(t, newRestartedAgent(a, ""), "")
		if saved := a.loadState(); saved.Applied == nil || saved.Applied.Configuration != fingerprint(a.config) {
			t.Errorf("%q: %+v", content, saved)
		}
	}
}

// Each update takes the flock through its own file descriptor, as a separate process would.
func TestConcurrentStateUpdatesAreNotLost(t *testing.T) {
	dir := t.TempDir()
	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() {
			newAgentWithStateDir(dir).updateStateOrWarn(func(saved *stateFile) { setMapEntry(&saved.KeyModeReasons, strconv.Itoa(i), "x") })
		})
	}
	wg.Wait()
	if got := newAgentWithStateDir(dir).loadState().KeyModeReasons; len(got) != 20 {
		t.Errorf("kept %v", got)
	}
	wantStateFiles(t, newAgentWithStateDir(dir), stateFileName)
}

// Recorded results must survive both a failed renewal and the renewal of a different certificate.
func TestRecordResultPreservesEarlierResults(t *testing.T) {
	a := newAgentWithStateDir(t.TempDir())
	for _, name := range []string{"a", "b"} {
		a.newRenewal().recordResult(t.Context(), &Outcome{Host: "spire", Renewed: []string{name}, KeyModeReasons: map[string]string{name: "why"}}, nil)
	}
	a.newRenewal().recordResult(t.Context(), nil, newLoginRejection("login", attest.RuleBootPolicy))
	if saved := a.loadState(); saved.Host != "spire" || saved.LastSuccess.IsZero() || len(saved.KeyModeReasons) != 2 || saved.Failure.Step != StepLogin || saved.Failure.Rule != "boot-policy" {
		t.Errorf("%+v", saved)
	}
}

// The cooldown must survive a restart of the agent, and must apply only to the configuration that
// failed.
func TestCooldownStartsAfterReloadOrProbeFailure(t *testing.T) {
	a := newAgentWithStateDir(t.TempDir())
	failureAt := func(s Step) error { return step.Wrap(s, "", errors.New("no")) }
	canceledCtx, cancel := context.WithCancel(t.Context())
	cancel()
	for i, tc := range []struct {
		ctx          context.Context
		err          error
		wantCooldown bool
	}{
		{t.Context(), failureAt(StepLogin), false},
		{t.Context(), failureAt(StepInstall), false},
		{t.Context(), joinFailures(failureAt(StepInstall), failureAt(StepProbe)), true},
		{t.Context(), nil, false},
		{canceledCtx, failureAt(StepProbe), false},
		{t.Context(), failureAt(StepReload), true},
		{t.Context(), failureAt(StepLogin), true},
	} {
		a.newRenewal().recordResult(tc.ctx, &Outcome{}, tc.err)
		if until := newRestartedAgent(a, "").State().CooldownUntil; time.Until(until) > maxCooldown/2 != tc.wantCooldown || !newRestartedAgent(a, "another").State().CooldownUntil.IsZero() {
			t.Errorf("row %d: held until %v", i, until)
		}
	}
	a.now = clockAheadBy(-24 * time.Hour)
	if !a.State().CooldownUntil.IsZero() {
		t.Error("a cooldown of a day is not ignored")
	}
}

// makeUnreadable puts a symlink loop at path, which even root cannot open.
func makeUnreadable(t *testing.T, path string) {
	t.Helper()
	must.OK(t, os.RemoveAll(path))
	must.OK(t, os.Symlink(filepath.Base(path), path))
}

func TestUnreadableStateFileIsNotReplaced(t *testing.T) {
	for _, name := range []string{stateFileName, announcementsFileName} {
		a := newAgentWithStateDir(t.TempDir())
		a.updateStateOrWarn(func(saved *stateFile) { saved.Host = "spire" })
		path := filepath.Join(a.tpm.StateDir, name)
		makeUnreadable(t, path)
		if err := a.updateState(func(*stateFile) {}); err == nil {
			t.Errorf("%s: the update succeeded", name)
		}
		if _, err := os.Readlink(path); err != nil {
			t.Errorf("%s was replaced or removed: %v", name, err)
		}
		if alarms := a.State().Alarms; len(alarms) != 1 || !strings.Contains(alarms[0].Reason, path) {
			t.Errorf("%s: alarms %v", name, alarms)
		}
	}
}

func TestUnreadableKeylimeAlarmFileIsReported(t *testing.T) {
	a := newAgentWithStateDir(t.TempDir())
	must.OK(t, (&Tenant{agent: a}).SetAlarms(nil))
	makeUnreadable(t, filepath.Join(a.tpm.StateDir, keylimeAlarmsFileName))
	state := State{Status: new(Status)}
	a.raiseKeylimeAlarms(&state)
	if alarms := state.Alarms; len(alarms) != 1 || alarms[0].Kind != AlarmVerifier {
		t.Errorf("alarms %v", alarms)
	}
}
