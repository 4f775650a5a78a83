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
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
)

func remembering(folder string) *Agent {
	return agentOf(&config.Config{Seal: config.Seal{Bank: "sha256", PCRs: []int{7}}}, &install.Installer{Root: folder}, filepath.Join(folder, "state"))
}

// wantFiles expects these files in the state folder, and that only root can read them.
func wantFiles(t *testing.T, a *Agent, want ...string) {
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

// TestOldFiles: what v0.1 and v0.2 stored reads the same before and after it is moved.
func TestOldFiles(t *testing.T) {
	for _, version := range []string{"", `"version":1,`} {
		a := remembering(t.TempDir())
		a.remember(func(m *memory) { m.Applied = &basis{Configuration: "before a downgrade"} })
		for name, text := range map[string]string{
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
			write(t, filepath.Join(a.tpm.StateDir, name), fmt.Sprintf(text, version))
		}
		for range 2 {
			m := a.recall()
			if m.Host != "spire" || *m.Applied != (basis{Configuration: "ab", AK: "cd"}) || m.Cooldown.Until.Year() != 2100 || len(m.Announced) != 1 ||
				m.Announced[0].Values[7] != "ef" || m.Sinks["/run/app"].Role != "app" || len(m.Names) != 1 || m.Names["web"].DNS[0] != "web.test" {
				t.Errorf("%+v", m)
			}
			a.remember(func(*memory) {})
		}
		wantFiles(t, a, announcedName, "other.json", memoryName, host.RecordName)
	}
}

// TestDowngrade: earlier releases find the record and the announcements in their form.
func TestDowngrade(t *testing.T) {
	a := remembering(t.TempDir())
	a.newRenewal().record(t.Context(), &Outcome{Host: "spire"}, nil)
	var status map[string]any
	var announced []Announcement
	err := errors.Join(a.Announce([]string{"7=" + strings.Repeat("ab", 32)}),
		statedir.ReadJSON(filepath.Join(a.tpm.StateDir, "status.json"), &status), statedir.ReadJSON(filepath.Join(a.tpm.StateDir, "announced.json"), &announced))
	if err != nil || status["version"] != 1.0 || status["host"] != "spire" || len(announced) != 1 {
		t.Errorf("%v, %v, %v", status, announced, err)
	}
	write(t, filepath.Join(a.tpm.StateDir, memoryName), "")
	if len(a.Announcements()) != 1 {
		t.Error("the announcement is lost with the memory")
	}
	if err := a.ClearAnnouncements(); err != nil || a.Announcements() != nil {
		t.Errorf("%v, %v", a.Announcements(), err)
	}
	wantFiles(t, a, memoryName)
}

// TestLostMemory: it causes no renewal, and the next look writes a new one.
func TestLostMemory(t *testing.T) {
	a, _ := severalInstalled(t)
	for _, text := range []string{"", "{half", "null", `{"applied":{"configuration":7}}`, `{"version":2,"applied":{"configuration":"ab"}}`} {
		write(t, filepath.Join(a.tpm.StateDir, memoryName), text)
		wantDue(t, restarted(a, ""), "")
		if m := a.recall(); m.Applied == nil || m.Applied.Configuration != fingerprint(a.config) {
			t.Errorf("%q: %+v", text, m)
		}
	}
}

// TestConcurrentUpdates: each update takes the kernel's lock by a descriptor of its own, as
// another process would.
func TestConcurrentUpdates(t *testing.T) {
	folder := t.TempDir()
	var all sync.WaitGroup
	for i := range 20 {
		all.Go(func() { remembering(folder).remember(func(m *memory) { put(&m.Auto, strconv.Itoa(i), "x") }) })
	}
	all.Wait()
	if kept := remembering(folder).recall().Auto; len(kept) != 20 {
		t.Errorf("kept %v", kept)
	}
	wantFiles(t, remembering(folder), memoryName)
}

// TestRecord: neither a failure nor the renewal of another certificate erases what is known.
func TestRecord(t *testing.T) {
	a := remembering(t.TempDir())
	for _, name := range []string{"a", "b"} {
		a.newRenewal().record(t.Context(), &Outcome{Host: "spire", Renewed: []string{name}, Auto: map[string]string{name: "why"}}, nil)
	}
	a.newRenewal().record(t.Context(), nil, refusal("login", attest.RuleBootPolicy))
	if m := a.recall(); m.Host != "spire" || m.LastSuccess.IsZero() || len(m.Auto) != 2 || m.Failure.Step != StepLogin || m.Failure.Rule != "boot-policy" {
		t.Errorf("%+v", m)
	}
}

// TestCooldown: it begins when a set was not served, outlives the process, and is for one configuration.
func TestCooldown(t *testing.T) {
	a := remembering(t.TempDir())
	failed := func(s Step) error { return step.Wrap(s, "", errors.New("no")) }
	ended, stop := context.WithCancel(t.Context())
	stop()
	for i, row := range []struct {
		ctx  context.Context
		err  error
		held bool
	}{
		{t.Context(), failed(StepLogin), false},
		{t.Context(), failed(StepInstall), false},
		{t.Context(), joinFailures(failed(StepInstall), failed(StepProbe)), true},
		{t.Context(), nil, false},
		{ended, failed(StepProbe), false},
		{t.Context(), failed(StepReload), true},
		{t.Context(), failed(StepLogin), true},
	} {
		a.newRenewal().record(row.ctx, &Outcome{}, row.err)
		if until := restarted(a, "").State().HeldUntil; time.Until(until) > maxCooldown/2 != row.held || !restarted(a, "another").State().HeldUntil.IsZero() {
			t.Errorf("row %d: held until %v", i, until)
		}
	}
	if a.now = in(-24 * time.Hour); !a.State().HeldUntil.IsZero() {
		t.Error("a cooldown of a day counts")
	}
}

// makeUnreadable puts a symlink loop at path, which even root cannot open.
func makeUnreadable(t *testing.T, path string) {
	t.Helper()
	if err := os.RemoveAll(path); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(filepath.Base(path), path); err != nil {
		t.Fatal(err)
	}
}

func TestUnreadableStateFileIsKeptAndRaisesAlarm(t *testing.T) {
	for _, name := range []string{memoryName, announcedName} {
		a := remembering(t.TempDir())
		a.remember(func(m *memory) { m.Host = "spire" })
		path := filepath.Join(a.tpm.StateDir, name)
		makeUnreadable(t, path)
		if err := a.update(func(*memory) {}); err == nil {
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

func TestUnreadableKeylimeAlarmsRaiseAlarm(t *testing.T) {
	a := remembering(t.TempDir())
	if err := (&Tenant{agent: a}).Raise(nil); err != nil {
		t.Fatal(err)
	}
	makeUnreadable(t, filepath.Join(a.tpm.StateDir, watchedName))
	state := State{Status: new(Status)}
	a.raiseWatched(&state)
	if alarms := state.Alarms; len(alarms) != 1 || alarms[0].Kind != AlarmVerifier {
		t.Errorf("alarms %v", alarms)
	}
}
