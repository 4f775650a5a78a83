// SPDX-License-Identifier: Apache-2.0

package rundir

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func tmpfsDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "omen-rundir-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func TestOpen(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root := tmpfsDir(t)
	must.OK(t, os.Mkdir(filepath.Join(root, "run"), 0o755), os.Mkdir(filepath.Join(root, "shared"), 0o755), os.Chmod(filepath.Join(root, "shared"), 0o1777),
		os.Mkdir(filepath.Join(root, "theirs"), 0o755), os.Chown(filepath.Join(root, "theirs"), 4711, 4711))
	for range 2 {
		dir, err := Open(root, "/run/omen-agent")
		must.OK(t, err)
		info, err := dir.StatSelf()
		must.OK(t, err, dir.Close())
		if info.Mode != 0o711 || info.UID != os.Geteuid() {
			t.Errorf("%+v", info)
		}
	}
	for _, dirPath := range []string{"/shared", "/shared/x", "/theirs", "/theirs/x"} {
		if dir, err := Open(root, dirPath); !errors.Is(err, errWritableByOthers) {
			t.Errorf("%s: %v, %v", dirPath, dir, err)
		}
	}
	if _, err := Open(root, "/run/a/b"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("two levels: %v", err)
	}
}

// Check must return the same errors as Open and WriteSecret.
func TestCheckValidatesWithoutCreating(t *testing.T) {
	root := tmpfsDir(t)
	disk := "/var/tmp"
	must.OK(t, os.Mkdir(filepath.Join(root, "run"), 0o755), os.Mkdir(filepath.Join(root, "shared"), 0o755), os.Chmod(filepath.Join(root, "shared"), 0o1777))
	if err := errors.Join(Check(root, "/run", true), Check(root, "/run/missing", true)); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(root, "run/missing")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a directory was created: %v", err)
	}
	for _, dirPath := range []string{"/shared", "/shared/x"} {
		if err := Check(root, dirPath, false); !errors.Is(err, errWritableByOthers) {
			t.Errorf("%s: %v", dirPath, err)
		}
	}
	if err := Check(root, "/run/a/b", false); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("two levels: %v", err)
	}
	diskDir, err := os.MkdirTemp(disk, "omen-rundir-")
	must.OK(t, err)
	t.Cleanup(func() { os.RemoveAll(diskDir) })
	if err := Check("/", diskDir, false); err != nil {
		t.Error(err)
	}
	if err := Check("/", diskDir, true); !errors.Is(err, ErrNotTmpfs) {
		t.Errorf("a secret on a disk: %v", err)
	}
}

// Symlinks at the target name and at the temporary name must be replaced, not followed.
func TestWriteSecretDoesNotFollowSymlinks(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root := tmpfsDir(t)
	must.OK(t, os.Mkdir(filepath.Join(root, "run"), 0o755), os.WriteFile(filepath.Join(root, "other"), []byte("kept"), 0o644),
		os.Symlink("../other", filepath.Join(root, "run/token")), os.Symlink("../other", filepath.Join(root, "run/.token.new-"+strconv.Itoa(os.Getpid()))))
	must.OK(t, WriteSecret(root, "/run/token", 4711, 4712, []byte("b.secret\n")))
	text, err := os.ReadFile(filepath.Join(root, "other"))
	if err != nil || string(text) != "kept" {
		t.Errorf("%q, %v", text, err)
	}
	info, err := os.Lstat(filepath.Join(root, "run/token"))
	if err != nil || info.Mode() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
	entries, err := os.ReadDir(filepath.Join(root, "run"))
	if err != nil || len(entries) != 1 || strings.HasPrefix(entries[0].Name(), ".") {
		t.Errorf("%v, %v", entries, err)
	}
}

// WriteSecret must remove the temporary file of an exited process, but not that of a running
// process. The test also covers RemoveSecret.
func TestWriteSecretRemovesStaleTempFiles(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root := tmpfsDir(t)
	must.OK(t, os.Mkdir(filepath.Join(root, "run"), 0o755))
	exitedCmd := exec.Command("true")
	must.OK(t, exitedCmd.Run())
	liveTemp := ".token.new-" + strconv.Itoa(os.Getppid())
	staleTemp := ".token.new-" + strconv.Itoa(exitedCmd.Process.Pid)
	for _, name := range []string{liveTemp, staleTemp, ".token.new-x"} {
		must.OK(t, os.WriteFile(filepath.Join(root, "run", name), []byte("b."), 0o600))
	}
	must.OK(t, WriteSecret(root, "/run/token", 0, 0, []byte("b.secret\n")))
	names := func() (names []string) {
		entries, err := os.ReadDir(filepath.Join(root, "run"))
		must.OK(t, err)
		for _, entry := range entries {
			names = append(names, entry.Name())
		}
		return names
	}
	if want := []string{liveTemp, ".token.new-x", "token"}; !slices.Equal(names(), want) {
		t.Errorf("%v, not %v", names(), want)
	}
	must.OK(t, RemoveSecret(root, "/run/token"), RemoveSecret(root, "/run/token"), RemoveSecret(root, "/run/none/token"))
	if slices.Contains(names(), "token") {
		t.Error("the secret was not removed")
	}
	must.OK(t, WriteSecret(root, "/run/token", 0, 0, []byte("b.secret\n")), os.Chmod(filepath.Join(root, "run"), 0o777))
	if err := RemoveSecret(root, "/run/token"); !errors.Is(err, errWritableByOthers) {
		t.Errorf("in a world-writable directory: %v", err)
	}
}

func TestFileOnDiskIsNeitherReplacedNorRemoved(t *testing.T) {
	dir := must.Get(os.MkdirTemp("/var/tmp", "omen-rundir-"))(t)
	t.Cleanup(func() { os.RemoveAll(dir) })
	file := filepath.Join(dir, "token")
	must.OK(t, RemoveSecret("/", file))
	must.OK(t, os.WriteFile(file, []byte("kept"), 0o600))
	writeErr := WriteSecret("/", file, os.Geteuid(), os.Getegid(), []byte("secret"))
	removeErr := RemoveSecret("/", file)
	if text, _ := os.ReadFile(file); string(text) != "kept" || !errors.Is(writeErr, ErrNotTmpfs) || !errors.Is(removeErr, ErrNotTmpfs) {
		t.Errorf("the file holds %q; write: %v; remove: %v", text, writeErr, removeErr)
	}
}
