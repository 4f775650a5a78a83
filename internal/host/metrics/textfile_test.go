// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// newTextfileDir creates a directory for node_exporter's textfile collector. As on Debian, the
// directory and its parent belong to an unprivileged user.
func newTextfileDir(t *testing.T) (parent, dir string) {
	t.Helper()
	parent = filepath.Join(t.TempDir(), "prometheus")
	dir = filepath.Join(parent, "node-exporter")
	must.OK(t, os.MkdirAll(dir, 0o755))
	for _, name := range []string{parent, dir} {
		must.OK(t, os.Chown(name, 65534, 65534))
	}
	return parent, dir
}

func TestTextfileIsReplacedAtomically(t *testing.T) {
	testenv.Require(t, testenv.Root())
	_, dir := newTextfileDir(t)
	path := filepath.Join(dir, "omen-agent.prom")
	m := New("v", path, slog.New(slog.DiscardHandler))
	m.ObserveAttempt(agent.Attempt{Ended: time.Now(), Result: agent.RenewalSucceeded, Step: agent.StepProbe})
	first, err := os.Stat(path)
	must.OK(t, err)
	m.ObserveState(testState())
	info, err := os.Stat(path)
	must.OK(t, err)
	stat := info.Sys().(*syscall.Stat_t)
	if info.Mode() != 0o644 || stat.Uid != 0 || os.SameFile(first, info) {
		t.Errorf("%s of %d, the same file: %t", info.Mode(), stat.Uid, os.SameFile(first, info))
	}
	text, err := os.ReadFile(path)
	must.OK(t, err)
	if want, err := m.Text(); err != nil || !bytes.Equal(text, want) || !bytes.Contains(text, []byte("omen_certificate_served")) {
		t.Errorf("%v\n%s", err, text)
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 {
		t.Errorf("left: %v, %v", entries, err)
	}
}

// TestTextfileWriteDoesNotFollowLinks simulates a malicious directory owner who plants links and
// directories in the output path. The link targets must stay unchanged, and a failed write must
// only be logged.
func TestTextfileWriteDoesNotFollowLinks(t *testing.T) {
	const name = "omen-agent.prom"
	for description, tc := range map[string]struct {
		setUp       func(parent, dir, victim string) error
		wantWritten bool // whether the metrics file is expected at its path
	}{
		"symlink at the path":   {func(_, dir, victim string) error { return os.Symlink(victim, filepath.Join(dir, name)) }, true},
		"hard link at the path": {func(_, dir, victim string) error { return os.Link(victim, filepath.Join(dir, name)) }, true},
		"symlink at the temporary path": {func(_, dir, victim string) error {
			return os.Symlink(victim, filepath.Join(dir, "."+name+".new"))
		}, true},
		"leftover temporary file": {func(_, dir, _ string) error {
			return os.WriteFile(filepath.Join(dir, "."+name+".new"), []byte("half"), 0o600)
		}, true},
		"directory at the path": {func(_, dir, _ string) error { return os.MkdirAll(filepath.Join(dir, name, "x"), 0o755) }, false},
		"directory at the temporary path": {func(_, dir, _ string) error {
			return os.MkdirAll(filepath.Join(dir, "."+name+".new", "x"), 0o755)
		}, false},
		"directory is a symlink": {func(_, dir, victim string) error {
			return errors.Join(os.Remove(dir), os.Symlink(filepath.Dir(victim), dir))
		}, false},
		"parent directory is a symlink": {func(parent, _, victim string) error {
			target := filepath.Join(filepath.Dir(victim), "node-exporter")
			return errors.Join(os.Mkdir(target, 0o755), os.RemoveAll(parent), os.Symlink(filepath.Dir(victim), parent))
		}, false},
		"missing directory": {func(parent, _, _ string) error { return os.RemoveAll(parent) }, false},
	} {
		t.Run(description, func(t *testing.T) {
			parent, dir := newTextfileDir(t)
			victim := filepath.Join(t.TempDir(), "victim")
			must.OK(t, os.WriteFile(victim, []byte("as it was"), 0o600))
			must.OK(t, tc.setUp(parent, dir, victim))
			var log bytes.Buffer
			m := New("v", filepath.Join(dir, name), slog.New(slog.NewTextHandler(&log, nil)))
			m.ObserveState(testState())
			if text, err := os.ReadFile(victim); err != nil || string(text) != "as it was" {
				t.Errorf("the victim is %q, %v", text, err)
			}
			for _, strayName := range []string{name, "node-exporter/" + name} {
				if _, err := os.Lstat(filepath.Join(filepath.Dir(victim), strayName)); err == nil {
					t.Errorf("%s was written next to the victim", strayName)
				}
			}
			info, err := os.Lstat(filepath.Join(dir, name))
			if wantWritten := err == nil && info.Mode().IsRegular(); wantWritten != tc.wantWritten {
				t.Errorf("written: %t, %v", wantWritten, err)
			}
			if logged := strings.Contains(log.String(), "cannot write the metrics file"); logged == tc.wantWritten {
				t.Errorf("log: %s", log.String())
			}
		})
	}
}

func TestTextfileOfAnotherProgramStays(t *testing.T) {
	path := filepath.Join(t.TempDir(), "node.prom")
	must.OK(t, os.WriteFile(path, []byte("backup_ok 1\n"), 0o644))
	if err := replaceFile(path, []byte("new")); !errors.Is(err, errForeignFile) {
		t.Errorf("got %v", err)
	}
	if got := string(must.Get(os.ReadFile(path))(t)); got != "backup_ok 1\n" {
		t.Errorf("the file has %q", got)
	}
}
