// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

func TestProgramName(t *testing.T) {
	for want, start := range map[string][]string{
		"keylime_verifier": {"/usr/bin/keylime_verifier"},
		"keylime_agent":    {"/usr/bin/env", "RUST_LOG=info", "/opt/keylime_agent", "-v"},
		"standin.py":       {"/usr/bin/python3.11", "-u", "/opt/standin.py", "--port", "9002"},
	} {
		if got, err := programName(start); got != want || err != nil {
			t.Errorf("%q: got %q, %v; want %q", start, got, err, want)
		}
	}
	if _, err := programName([]string{"/bin/sh", "-c"}); err == nil {
		t.Error("a shell without a program was accepted")
	}
}

func TestNewProcessRejectsInvalidStartCommand(t *testing.T) {
	notExecutable := filepath.Join(t.TempDir(), "plain")
	writeFile(t, notExecutable, "text", 0o644)
	for _, start := range [][]string{{"keylime_verifier"}, {"/nonexistent/keylime_verifier"}, {notExecutable}, {t.TempDir()}} {
		if _, err := newProcess(Spec{Root: "/", Start: start}); err == nil {
			t.Errorf("%q is accepted", start)
		}
	}
}

func TestNewProcessRejectsUnknownUser(t *testing.T) {
	root := t.TempDir()
	writeUsers(t, root)
	_, err := newProcess(Spec{Root: root, Start: []string{"/usr/bin/sleep"}, User: "nosuchuser"})
	var unknown account.UnknownError
	if !errors.As(err, &unknown) || unknown.Name != "nosuchuser" {
		t.Errorf("got %v", err)
	}
}

func TestFindFailsWithoutUnitOrCommand(t *testing.T) {
	_, err := Find(t.Context(), Spec{Root: t.TempDir(), Program: "keylime_verifier", Units: []string{"keylime_verifier.service"}})
	if !errors.Is(err, ErrNotFound) || errhint.Of(err) == "" {
		t.Errorf("got %v, hint %q", err, errhint.Of(err))
	}
}

func TestOpenLogRejectsNonRegularFiles(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir+"/shadow", "secret\n", 0o600)
	must.OK(t, os.Symlink(dir+"/shadow", dir+"/log"))
	for _, path := range []string{dir + "/log", dir, "/dev/null"} {
		if log, err := openLog(path); err == nil {
			t.Errorf("%s: opened %s", path, log.Name())
		}
	}
}

func TestReadProcessHandlesParenthesesInName(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a) R 1 (")
	copyFile(t, "/usr/bin/sleep", path)
	command := startManually(t, "", path, "1000")
	defer func() { _ = command.Process.Kill() }()
	if got, err := readProcess(command.Process.Pid); err != nil || got.parent != os.Getpid() || got.isZombie() || got.startTicks == 0 {
		t.Errorf("%+v, %v", got, err)
	}
}

func writeUsers(t *testing.T, root string) {
	t.Helper()
	writeFile(t, root+"/etc/passwd", "root:x:0:0:root:/root:/bin/sh\nkeylime:x:4711:4712::/var/lib/keylime:/bin/false\n", 0o644)
	writeFile(t, root+"/etc/group", "root:x:0:\nkeylime:x:4712:\ntss:x:4713:\nmore:x:4714:keylime\n", 0o644)
}

func writeFile(t *testing.T, path, text string, mode os.FileMode) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(text), mode))
	must.OK(t, os.Chmod(path, mode))
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must.OK(t, err)
	return string(text)
}

func writeTestPIDFile(t *testing.T, process *Process, pid int, mode os.FileMode) {
	t.Helper()
	writeFile(t, process.spec.PIDFile, fmt.Sprintln(pid), mode)
}

func backdate(t *testing.T, path string) {
	t.Helper()
	past := time.Now().Add(-time.Hour)
	must.OK(t, os.Chtimes(path, past, past))
}
