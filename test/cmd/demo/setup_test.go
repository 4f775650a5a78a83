// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func checkInOrder(t *testing.T, output string, parts ...string) {
	t.Helper()
	rest := output
	for _, part := range parts {
		var found bool
		_, rest, found = strings.Cut(rest, part)
		if !found {
			t.Fatalf("%q is missing or out of order in:\n%s", part, output)
		}
	}
}

// fakeOpenBao compiles a binary that prints version, and returns its path.
func fakeOpenBao(t *testing.T, version string) string {
	t.Helper()
	testenv.Require(t, testenv.Program("gcc"))
	path := filepath.Join(t.TempDir(), "bao")
	cmd := exec.CommandContext(t.Context(), "gcc", "-x", "c", "-o", path, "-")
	cmd.Stdin = strings.NewReader(`int puts(const char *); int main(void) { puts("` + version + `"); }`)
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("gcc: %v: run make setup\n%s", err, output)
	}
	return path
}

func TestSetupRejectsBadInputBeforeAnyChange(t *testing.T) {
	for name, tc := range map[string]struct{ env, want string }{
		"missing file":    {"BAO=" + filepath.Join(t.TempDir(), "bao"), "is not an executable file"},
		"directory":       {"BAO=" + t.TempDir(), "is not an executable file"},
		"not executable":  {"BAO=main.go", "is not an executable file"},
		"script":          {"BAO=./fresh-system.sh", "is not a Linux binary"},
		"failing program": {"BAO=/bin/false", "its version command failed"},
		"Vault":           {"BAO=" + fakeOpenBao(t, "Vault v1.20.0"), `its version command printed "Vault v1.20.0"`},
		"old OpenBao":     {"BAO=" + fakeOpenBao(t, "OpenBao v2.6.1 (abc)"), "is OpenBao 2.6.1, which is too old"},
		"no Go":           {"GO=" + filepath.Join(t.TempDir(), "go"), "cannot run Go"},
	} {
		t.Run(name, func(t *testing.T) {
			cache := filepath.Join(t.TempDir(), "cache")
			cmd := exec.CommandContext(t.Context(), "../../setup/setup.sh", "demo")
			cmd.Env = append(os.Environ(), "OMEN_CACHE="+cache, tc.env)
			output, err := cmd.CombinedOutput()
			if err == nil {
				t.Error("setup succeeded")
			}
			checkInOrder(t, string(output), "setup: error: ", tc.want, "setup: hint: ")
			if _, err := os.Stat(cache); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("setup created its cache: %v", err)
			}
		})
	}
}

func TestSetupWaitsOnlyForLockOfApt(t *testing.T) {
	for message, wantSuccess := range map[string]bool{"E: Could not get lock /var/lib/apt/lists/lock": true, "E: Failed to fetch": false} {
		dir := t.TempDir()
		failsOnce := "#!/bin/sh\nmkdir \"$0.ran\" 2>/dev/null || exit 0\necho '" + message + "' >&2; exit 100\n"
		must.OK(t, os.WriteFile(filepath.Join(dir, "apt-get"), []byte(failsOnce), 0o700))
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", ". ../../setup/apt.sh; apt_get update")
		cmd.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))
		output, err := cmd.CombinedOutput()
		if (err == nil) != wantSuccess || strings.Contains(string(output), message) == wantSuccess {
			t.Errorf("%s: got %v, and the output %q", message, err, output)
		}
	}
}
