// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"encoding/json"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

const (
	stateDir     = "/var/lib/omen-agent"
	renewCommand = "omen-agent renew" // the remedy for all damage
)

// stateDamages are shell commands that damage the file, directory or symlink $1.
var stateDamages = map[string]string{
	"delete":    `rm -r "$1"`,
	"truncate":  `if [ -L "$1" ]; then rm "$1"; fi; if [ -d "$1" ]; then find "$1" -mindepth 1 -delete; else : >"$1"; fi`,
	"garbage":   `if [ -L "$1" ] || [ -d "$1" ]; then rm -r "$1"; fi; yes "$(printf 'garbage\377')" | head -c 700 >"$1"`,
	"directory": `rm -r "$1" && mkdir -p "$1/inner" && echo stray >"$1/inner/file"`,
	"copy":      `cp -RL "$1" "$1.copy" && rm -r "$1" && mv "$1.copy" "$1"`,
	"archive":   `cp -aL "$1" "$1.copy" && rm -r "$1" && mv "$1.copy" "$1"`, // also hard-links the copies of one file
	"dangling":  `ln -sfn /nowhere "$1"`,
}

// A damageRow is one kind of damage to one entry of the state directory.
type damageRow struct{ path, damage string }

// allDamageRows walks the state directory, so that it also covers files that are added later.
func (h *damageHost) allDamageRows(t *testing.T, name string) (rows []damageRow) {
	t.Helper()
	info := must.Get(h.Lstat(name))(t)
	for _, damage := range slices.Sorted(maps.Keys(stateDamages)) {
		applies := map[string]bool{"dangling": info.Mode()&fs.ModeSymlink != 0, "archive": info.IsDir()}
		if ok, restricted := applies[damage]; ok || !restricted {
			rows = append(rows, damageRow{name, damage})
		}
	}
	if info.IsDir() {
		for _, entry := range must.Get(h.ReadDir(name))(t) {
			rows = append(rows, h.allDamageRows(t, path.Join(name, entry.Name()))...)
		}
	}
	return rows
}

// TestRenewalSurvivesDamagedState runs a few rows of TestRenewalSurvivesAllDamagedState.
func TestRenewalSurvivesDamagedState(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	h := newWebDamageHost(ctx, t, l, "damaged")
	h.runRows(t, []damageRow{
		{stateDir, "archive"},
		{stateDir + "/web/current", "delete"},
		{stateDir + "/web/" + must.Get(h.Readlink(stateDir+"/web/current"))(t), "garbage"},
		{stateDir + "/state/tpm.json", "directory"},
	})
}

// runRows applies each row twice to the host as it is now: before renewals, and before an uninstall.
func (h *damageHost) runRows(t *testing.T, rows []damageRow) {
	h.saveSnapshot(t)
	for _, row := range rows {
		name := strings.ReplaceAll(strings.TrimPrefix(row.path, "/var/lib/"), "/", ":") + "," + row.damage
		t.Run(name+",renew", func(t *testing.T) {
			h.applyDamage(t, row)
			status := h.status(t)
			if status.Level == "none" {
				h.wantHealthy(t, "status is OK")
			}
			for _, alarm := range status.Alarms {
				if _, remedy, ok := strings.Cut(alarm.Reason, ": run "); ok && remedy != renewCommand {
					t.Errorf("status recommends a command that this test does not run: %s", alarm.Reason)
				}
			}
			h.wantRenewal(t)
			h.wantRenewal(t) // this one prunes the generation that was current
			if status := h.status(t); status.Level != "none" {
				t.Errorf("status after the renewals: %+v", status)
			}
			h.wantHealthy(t, "after the renewals")
			h.wantUninstall(t, row)
		})
		t.Run(name+",uninstall", func(t *testing.T) {
			h.applyDamage(t, row)
			h.wantUninstall(t, row)
		})
	}
}

func (h *damageHost) applyDamage(t *testing.T, row damageRow) {
	t.Helper()
	h.restoreSnapshot(t)
	h.shell(t, stateDamages[row.damage], row.path)
}

// statusSummary is the part of the output of status that says whether the host is healthy.
type statusSummary struct {
	Level  string
	Alarms []struct{ Kind, Certificate, Reason string }
}

func hostStatus(ctx context.Context, t *testing.T, m *machine) (status statusSummary) {
	t.Helper()
	result := agent(ctx, t, m.Host, "--output", "json", "status")
	if result.Code != 0 {
		t.Error(result.Unexpected(m.Host, 0))
		return status
	}
	must.OK(t, json.Unmarshal([]byte(result.Stdout), &status))
	return status
}

func (h *damageHost) status(t *testing.T) statusSummary {
	t.Helper()
	return hostStatus(t.Context(), t, h.machine)
}

// wantHealthy checks what OK promises: the port presents the installed certificate, and keys and
// secrets are back after a reboot without OpenBao.
func (h *damageHost) wantHealthy(t *testing.T, when string) {
	t.Helper()
	if !h.served(t.Context(), t).Equal(h.installedLeaf(t)) {
		t.Errorf("%s, but the port does not present the installed certificate", when)
	}
	if len(h.unsealed) == 0 {
		return
	}
	h.shell(t, `find /run/omen-agent -mindepth 1 -maxdepth 1 -type d -exec rm -r {} +`)
	result := agent(t.Context(), t, h.Host, "unseal")
	for _, name := range h.unsealed {
		if !h.Exists(name) {
			t.Errorf("%s, but %s is missing after a reboot:\n%s", when, name, result.Stderr)
		}
	}
}

func (h *damageHost) wantRenewal(t *testing.T) {
	t.Helper()
	before := h.served(t.Context(), t)
	h.shell(t, renewCommand)
	after := h.served(t.Context(), t)
	if after.Equal(before) || !after.Equal(h.installedLeaf(t)) {
		t.Fatal("the port does not present the new certificate")
	}
}

// wantUninstall checks that uninstall succeeds, and restores each original file whose stored copy
// the row has left alone.
func (h *damageHost) wantUninstall(t *testing.T, row damageRow) {
	t.Helper()
	destroyed := func(name string) bool {
		return row.damage != "copy" && row.damage != "archive" && strings.HasPrefix(name+"/", row.path+"/")
	}
	result := agent(t.Context(), t, h.Host, "uninstall")
	if _, lost, ok := strings.Cut(result.Stderr, "first run: mkdir "); ok {
		if !destroyed(strings.TrimSpace(lost)) {
			t.Errorf("uninstall misses a directory that is intact: %s", result.Stderr)
		}
		h.shell(t, "mkdir "+lost)
		result = agent(t.Context(), t, h.Host, "uninstall")
	}
	nothingKnown := destroyed(path.Join(stateDir, h.set)) && strings.Contains(result.Stderr, "not installed")
	// Without the record "found", uninstall restarts a Keylime agent that had no certificate and did not run.
	cannotStart := h.set == "keylime" && destroyed(stateDir+"/keylime/found") && strings.Contains(result.Stderr, "service is not running")
	if result.Code != 0 && !nothingKnown && !cannotStart {
		t.Fatal(result.Unexpected(h.Host, 0))
	}
	for name, want := range h.originals {
		if destroyed(path.Join(stateDir, h.set, "gen-000000", path.Base(name))) {
			continue
		}
		if got, err := h.ReadFile(name); err != nil || string(got) != want {
			t.Errorf("the original %s was not restored: %v\n%s", name, err, result.Stdout)
		}
	}
}
