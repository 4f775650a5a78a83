// SPDX-License-Identifier: Apache-2.0

// Package checkout copies the repository, so that tests can check that a build is reproducible in
// another directory. It never writes to the original.
package checkout

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Copy copies the tracked and the untracked, non-ignored files of the repository at source to a
// temporary directory, and returns that directory. The copies have mode 0600.
func Copy(t *testing.T, source string) string {
	t.Helper()
	dir := t.TempDir()
	cmd := exec.Command("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard") //nolint:noctx // a short-lived local command
	cmd.Dir = source
	names, err := cmd.Output()
	check(t, err)
	for name := range strings.SplitSeq(strings.Trim(string(names), "\x00"), "\x00") {
		info, err := os.Lstat(filepath.Join(source, name))
		if errors.Is(err, fs.ErrNotExist) || (err == nil && !info.Mode().IsRegular()) {
			continue // skip deleted files and symlinks
		}
		check(t, err)
		content, err := os.ReadFile(filepath.Join(source, name))
		check(t, err)
		check(t, os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o700))
		check(t, os.WriteFile(filepath.Join(dir, name), content, 0o600)) //nolint:gosec // the names come from git
	}
	return dir
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
