// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"encoding/json"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

const (
	stateDir      = "/var/lib/omen-agent"
	repairCommand = "omen-agent renew" // repairs every kind of damage
)

// recommendedCommandPattern captures the command that an alarm recommends.
var recommendedCommandPattern = regexp.MustCompile(`\brun(?: "|: )([^"]*)`)

// damageScripts maps each kind of damage to a shell script that applies it to the file, directory
// or symlink $1.
var damageScripts = map[string]string{
	"delete":    `rm -r "$1"`,
	"truncate":  `if [ -L "$1" ]; then rm "$1"; fi; if [ -d "$1" ]; then find "$1" -mindepth 1 -delete; else : >"$1"; fi`,
	"garbage":   `if [ -L "$1" ] || [ -d "$1" ]; then rm -r "$1"; fi; yes "$(printf 'garbage\377')" | head -c 700 >"$1"`,
	"directory": `rm -r "$1" && mkdir -p "$1/inner" && echo stray >"$1/inner/file"`,
	"copy":      `cp -RL "$1" "$1.copy" && rm -r "$1" && mv "$1.copy" "$1"`,
	// With -a, cp turns multiple copies of the same file into hard links.
	"archive":  `cp -aL "$1" "$1.copy" && rm -r "$1" && mv "$1.copy" "$1"`,
	"dangling": `ln -sfn /nowhere "$1"`,
}

// A damageCase is one kind of damage to one entry of the state directory.
type damageCase struct{ path, damage string }

// allDamageCases returns all applicable cases for name and the entries below it. It walks the real
// directory, so that files added by later versions are covered too.
func (h *snapshotHost) allDamageCases(t *testing.T, name string) (cases []damageCase) {
	t.Helper()
	info := must.Get(h.Lstat(name))(t)
	for _, damage := range slices.Sorted(maps.Keys(damageScripts)) {
		applies := map[string]bool{"dangling": info.Mode()&fs.ModeSymlink != 0, "archive": info.IsDir()}
		if ok, restricted := applies[damage]; ok || !restricted {
			cases = append(cases, damageCase{name, damage})
		}
	}
	if info.IsDir() {
		for _, entry := range must.Get(h.ReadDir(name))(t) {
			cases = append(cases, h.allDamageCases(t, path.Join(name, entry.Name()))...)
		}
	}
	return cases
}

// TestRenewalSurvivesDamagedState runs a small subset of the cases of
// TestRenewalSurvivesAllDamagedState.
func TestRenewalSurvivesDamagedState(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := newWebSnapshotHost(ctx, t, env, "damaged")
	h.runDamageCases(t, []damageCase{
		{stateDir, "archive"},
		{stateDir + "/web/current", "delete"},
		{stateDir + "/web/" + must.Get(h.Readlink(stateDir+"/web/current"))(t), "garbage"},
		{stateDir + "/state/tpm.json", "directory"},
	})
}

// runDamageCases takes a snapshot of the host and runs two subtests from that snapshot for each
// case. The first applies the damage and renews. The second applies the damage and uninstalls.
func (h *snapshotHost) runDamageCases(t *testing.T, cases []damageCase) {
	h.saveSnapshot(t)
	for _, tc := range cases {
		name := strings.ReplaceAll(strings.TrimPrefix(tc.path, "/var/lib/"), "/", ":") + "," + tc.damage
		t.Run(name+",renew", func(t *testing.T) {
			h.applyDamage(t, tc)
			status := h.status(t)
			if status.Level == "none" {
				h.checkHealthy(t, "status is OK")
			}
			for _, alarm := range status.Alarms {
				if match := recommendedCommandPattern.FindStringSubmatch(alarm.Reason); match != nil && match[1] != repairCommand {
					t.Errorf("status recommends a command that this test does not run: %s", alarm.Reason)
				}
			}
			h.checkRenewal(t)
			// The second renewal prunes the generation that was current when the damage was
			// applied.
			h.checkRenewal(t)
			if status := h.status(t); status.Level != "none" {
				t.Errorf("status after the renewals: %+v", status)
			}
			h.checkHealthy(t, "after the renewals")
			h.checkUninstall(t, tc)
		})
		t.Run(name+",uninstall", func(t *testing.T) {
			h.applyDamage(t, tc)
			h.checkUninstall(t, tc)
		})
	}
}

func (h *snapshotHost) applyDamage(t *testing.T, tc damageCase) {
	t.Helper()
	h.restoreSnapshot(t)
	h.shell(t, damageScripts[tc.damage], tc.path)
}

// statusSummary is the part of the JSON output of "omen-agent status" that describes the host's
// health.
type statusSummary struct {
	Level  string
	Alarms []struct{ Kind, Certificate, Reason string }
}

func hostStatus(ctx context.Context, t *testing.T, h *testHost) (status statusSummary) {
	t.Helper()
	result := runAgent(ctx, t, h.Host, "--output", "json", "status")
	if result.Code != 0 {
		t.Error(result.ExitCodeError(h.Host, 0))
		return status
	}
	must.OK(t, json.Unmarshal([]byte(result.Stdout), &status))
	return status
}

func (h *snapshotHost) status(t *testing.T) statusSummary {
	t.Helper()
	return hostStatus(t.Context(), t, h.testHost)
}

// checkHealthy checks the guarantees behind the status OK. The service must present the installed
// certificate, and keys and secrets must unseal after a reboot without contacting OpenBao.
func (h *snapshotHost) checkHealthy(t *testing.T, when string) {
	t.Helper()
	if !h.servedCertificate(t.Context(), t).Equal(h.installedLeaf(t)) {
		t.Errorf("%s, but the port does not present the installed certificate", when)
	}
	if len(h.unsealedPaths) == 0 {
		return
	}
	h.shell(t, `find /run/omen-agent -mindepth 1 -maxdepth 1 -type d -exec rm -r {} +`)
	result := runAgent(t.Context(), t, h.Host, "unseal")
	for _, name := range h.unsealedPaths {
		if !h.Exists(name) {
			t.Errorf("%s, but %s is missing after a reboot:\n%s", when, name, result.Stderr)
		}
	}
}

func (h *snapshotHost) checkRenewal(t *testing.T) {
	t.Helper()
	before := h.servedCertificate(t.Context(), t)
	h.shell(t, repairCommand)
	after := h.servedCertificate(t.Context(), t)
	if after.Equal(before) || !after.Equal(h.installedLeaf(t)) {
		t.Fatal("the port does not present the new certificate")
	}
}

// checkUninstall checks that "omen-agent uninstall" succeeds and restores the original files,
// except those whose backup tc has destroyed.
func (h *snapshotHost) checkUninstall(t *testing.T, tc damageCase) {
	t.Helper()
	isDestroyed := func(name string) bool {
		return tc.damage != "copy" && tc.damage != "archive" && strings.HasPrefix(name+"/", tc.path+"/")
	}
	result := runAgent(t.Context(), t, h.Host, "uninstall")
	if match := regexp.MustCompile(`their stored copy (\S+) is missing`).FindStringSubmatch(result.Stderr); match != nil {
		missingDir := match[1]
		if !isDestroyed(missingDir) {
			t.Errorf("uninstall reports an intact directory as missing: %s", result.Stderr)
		}
		h.shell(t, "mkdir "+missingDir)
		result = runAgent(t.Context(), t, h.Host, "uninstall")
	}
	stateLost := isDestroyed(path.Join(stateDir, h.setName)) && strings.Contains(result.Stderr, "not installed")
	// The state file "found" records that the Keylime agent originally had no certificate and was
	// not running. Without that file, uninstalling tries to restart the agent and fails.
	cannotStart := h.setName == "keylime" && isDestroyed(stateDir+"/keylime/found") && strings.Contains(result.Stderr, "service is not running")
	if result.Code != 0 && !stateLost && !cannotStart {
		t.Fatal(result.ExitCodeError(h.Host, 0))
	}
	for name, want := range h.originals {
		if isDestroyed(path.Join(stateDir, h.setName, "gen-000000", path.Base(name))) {
			continue
		}
		if got, err := h.ReadFile(name); err != nil || string(got) != want {
			t.Errorf("the original %s was not restored: %v\n%s", name, err, result.Stdout)
		}
	}
}
