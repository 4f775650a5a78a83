// SPDX-License-Identifier: Apache-2.0

package livedir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// A fixture is a live directory that also contains a file of the operator, notes.txt.
type fixture struct {
	*testing.T
	path string
	dir  *Dir
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	root := t.TempDir()
	dir, err := Make(root, "/etc/web/omen")
	fx := &fixture{t, filepath.Join(root, "etc/web/omen"), dir}
	must.OK(t, err)
	t.Cleanup(func() { dir.Close() })
	must.OK(t, os.WriteFile(filepath.Join(fx.path, "notes.txt"), []byte("notes"), 0o640))
	return fx
}

func testFile(name, text string) File {
	return File{Name: name, Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: []byte(text)}
}

// contents returns "name=content" for each entry except the staging directory. The content of a
// symlink is its target.
func (fx *fixture) contents() string {
	fx.Helper()
	entries, err := os.ReadDir(fx.path)
	must.OK(fx.T, err)
	var listing []string
	for _, entry := range entries {
		if entry.Name() == StagingName {
			continue
		}
		text, err := os.Readlink(filepath.Join(fx.path, entry.Name()))
		if err != nil {
			var content []byte
			content, err = os.ReadFile(filepath.Join(fx.path, entry.Name()))
			text = string(content)
		}
		must.OK(fx.T, err)
		listing = append(listing, entry.Name()+"="+text)
	}
	return strings.Join(listing, " ")
}

func (fx *fixture) checkContents(want string) {
	fx.Helper()
	if got := fx.contents(); got != want {
		fx.Errorf("directory contains %s, want %s", got, want)
	}
}

func (fx *fixture) inode(name string) uint64 {
	fx.Helper()
	var stat unix.Stat_t
	must.OK(fx.T, unix.Lstat(filepath.Join(fx.path, name), &stat))
	return stat.Ino
}

// Rollback must restore the original inodes, and neither step may touch the operator's file.
func TestSwitchAndRollback(t *testing.T) {
	fx := newFixture(t)
	key := File{Name: "web.key", Link: "/run/keys/1"}
	first := []File{testFile("old.pem", "0"), key, testFile("web.crt", "1")}
	must.OK(t, fx.dir.Stage(first, nil))
	fx.checkContents("notes.txt=notes")
	must.OK(t, fx.dir.Switch(first, nil))
	must.OK(t, fx.dir.Clear())
	fx.checkContents("notes.txt=notes old.pem=0 web.crt=1 web.key=/run/keys/1")
	oldInode := fx.inode("web.crt")

	key.Link = "/run/keys/2"
	next := []File{testFile("both.pem", "2"), key, testFile("web.crt", "2")}
	must.OK(t, fx.dir.Stage(next, []string{"old.pem"}))
	must.OK(t, fx.dir.Switch(next, []string{"old.pem"}))
	fx.checkContents("both.pem=2 notes.txt=notes web.crt=2 web.key=/run/keys/2")
	if !fx.dir.Matches(next, []string{"old.pem"}) || fx.dir.Matches(first, nil) {
		t.Error("wrong comparison result after the switch")
	}
	for range 2 { // Rollback must be idempotent
		must.OK(t, fx.dir.Rollback())
		fx.checkContents("notes.txt=notes old.pem=0 web.crt=1 web.key=/run/keys/1")
	}
	if fx.inode("web.crt") != oldInode {
		t.Error("the restored file has a different inode")
	}
	if !fx.dir.Matches(first, []string{"both.pem"}) {
		t.Error("wrong comparison result after the rollback")
	}
	must.OK(t, fx.dir.Clear())
	if entries, err := os.ReadDir(fx.path); err != nil || len(entries) != 4 {
		t.Errorf("leftover files: %v, %v", entries, err)
	}
	if err := fx.dir.Rollback(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("rollback without a staging directory: %v", err)
	}
}

// Rollback must restore all previous files, no matter how many renames Switch completed.
func TestRollbackAfterInterruptedSwitch(t *testing.T) {
	before := []File{testFile("a", "1"), testFile("b", "1"), testFile("c", "1")}
	next := []File{testFile("a", "2"), testFile("b", "2"), testFile("d", "2")}
	for switched := range len(next) + 1 {
		t.Run(fmt.Sprint(switched), func(t *testing.T) {
			fx := newFixture(t)
			must.OK(t, fx.dir.Stage(before, nil))
			must.OK(t, fx.dir.Switch(before, nil))
			must.OK(t, fx.dir.Stage(next, []string{"c"}))
			must.OK(t, fx.dir.Switch(next[:switched], nil))
			must.OK(t, fx.dir.Rollback())
			fx.checkContents("a=1 b=1 c=1 notes.txt=notes")
		})
	}
}

// After an interrupted Clear, Rollback must not remove a live file whose backup is gone.
func TestRollbackKeepsFileIfBackupIsMissing(t *testing.T) {
	fx := newFixture(t)
	first := []File{testFile("a", "1"), testFile("b", "1")}
	must.OK(t, fx.dir.Stage(first, nil))
	must.OK(t, fx.dir.Switch(first, nil))
	must.OK(t, fx.dir.Clear())
	next := []File{testFile("a", "2"), testFile("b", "2")}
	must.OK(t, fx.dir.Stage(next, nil))
	must.OK(t, fx.dir.Switch(next, nil))
	must.OK(t, os.Remove(filepath.Join(fx.path, StagingName, backupPrefix+"a")))
	must.OK(t, fx.dir.Rollback())
	fx.checkContents("a=2 b=1 notes.txt=notes")
}

// An entry that could not be restored must be rejected, so that it is never replaced.
func TestReadExistingRejectsUnrestorableFiles(t *testing.T) {
	for name, create := range map[string]func(path string) error{
		"symlink":   func(path string) error { return os.Symlink("/etc/shadow", path) },
		"directory": func(path string) error { return os.Mkdir(path, 0o755) },
		"hard link": func(path string) error { return os.Link(filepath.Join(filepath.Dir(path), "notes.txt"), path) },
		"too large": func(path string) error { return os.WriteFile(path, make([]byte, 101), 0o600) },
		"a pipe":    func(path string) error { return unix.Mkfifo(path, 0o600) },
	} {
		fx := newFixture(t)
		must.OK(t, create(filepath.Join(fx.path, "web.crt")))
		files, err := fx.dir.ReadExisting([]string{"web.crt"}, 100)
		if !errors.Is(err, ErrOccupied) {
			t.Errorf("%s: %v, %v", name, files, err)
		}
		if hint := errhint.Of(err); !strings.HasPrefix(hint, "choose another directory") {
			t.Errorf("%s: a service may need the file, but the hint is %q", name, hint)
		}
	}
	fx := newFixture(t)
	files, err := fx.dir.ReadExisting([]string{"notes.txt", "web.crt"}, 100)
	if err != nil || len(files) != 1 || string(files[0].Content) != "notes" || files[0].Mode != 0o640 {
		t.Errorf("%+v, %v", files, err)
	}
}

// TestCompareAndFixOwnership checks that Compare detects each kind of damage, and that FixOwnership
// repairs a changed mode.
func TestCompareAndFixOwnership(t *testing.T) {
	fx := newFixture(t)
	files := []File{testFile("a", "1"), testFile("b", "1"), testFile("c", "1"), {Name: "k", Link: "/run/k"}}
	must.OK(t, fx.dir.Stage(files, nil))
	must.OK(t, fx.dir.Switch(files, nil))
	must.OK(t, fx.dir.Clear())
	must.OK(t, os.Remove(filepath.Join(fx.path, "a")))
	must.OK(t, os.WriteFile(filepath.Join(fx.path, "b"), []byte("11"), 0o600))
	must.OK(t, os.Chmod(filepath.Join(fx.path, "c"), 0o644))
	var got []Difference
	for _, f := range files {
		got = append(got, fx.dir.Compare(f))
	}
	if want := []Difference{Missing, Changed, OwnershipChanged, Same}; !slices.Equal(got, want) {
		t.Errorf("%v", got)
	}
	must.OK(t, fx.dir.FixOwnership(files[2]))
	if fx.dir.Compare(files[2]) != Same {
		t.Error("the mode was not repaired")
	}
}

// Rollback must not use a staging directory that other users can write to.
func TestRollbackRejectsInsecureStagingDir(t *testing.T) {
	fx := newFixture(t)
	must.OK(t, os.Mkdir(filepath.Join(fx.path, StagingName), 0o777))
	must.OK(t, os.Chmod(filepath.Join(fx.path, StagingName), 0o777))
	must.OK(t, os.WriteFile(filepath.Join(fx.path, StagingName, "old.notes.txt"), []byte("theirs"), 0o600))
	if err := fx.dir.Rollback(); err == nil {
		t.Error("rolled back to files from an untrusted staging directory")
	}
	fx.checkContents("notes.txt=notes")
	must.OK(t, fx.dir.Stage(nil, nil)) // Stage removes and recreates the staging directory
	must.OK(t, fx.dir.Clear())
}

// A temporary directory left by an interrupted Make must not lock services out.
func TestMakeRecoversFromInterruption(t *testing.T) {
	root := t.TempDir()
	must.OK(t, os.Mkdir(root+"/.way.omen-made", 0o700))
	dir, err := Make(root, "/way/folder")
	must.OK(t, err)
	defer dir.Close()
	for _, name := range []string{"/way", "/way/folder"} {
		if info, err := os.Stat(root + name); err != nil || info.Mode().Perm() != dirMode {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	if entries, err := os.ReadDir(root); err != nil || len(entries) != 1 {
		t.Errorf("leftover files: %v, %v", entries, err)
	}
}
