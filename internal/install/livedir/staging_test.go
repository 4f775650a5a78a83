// SPDX-License-Identifier: Apache-2.0

package livedir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testenv"
)

func TestRollbackRemovesOnlyFileThatWasSwitched(t *testing.T) {
	fx := newFixture(t)
	files := []File{testFile("a", "1"), testFile("b", "1")}
	must.OK(t, fx.dir.Stage(files, nil))
	must.OK(t, fx.dir.Switch(files[:1], nil))
	must.OK(t, os.WriteFile(fx.path+"/b", []byte("theirs"), 0o600))
	must.OK(t, fx.dir.Rollback())
	fx.checkContents("b=theirs notes.txt=notes")
}

func TestFailedSwitchKeepsObsoleteFiles(t *testing.T) {
	fx := newFixture(t)
	must.OK(t, fx.dir.Stage(nil, nil))
	if err := fx.dir.Switch([]File{testFile("unstaged", "1")}, []string{"notes.txt"}); err == nil {
		t.Error("Switch reports success")
	}
	fx.checkContents("notes.txt=notes")
}

func TestFailedRollbackKeepsNewFiles(t *testing.T) {
	fx := newFixture(t)
	files := []File{testFile("a", "1")}
	must.OK(t, fx.dir.Stage(files, []string{"notes.txt"}))
	must.OK(t, fx.dir.Switch(files, []string{"notes.txt"}))
	must.OK(t, os.Mkdir(fx.path+"/notes.txt", 0o700))
	if err := fx.dir.Rollback(); err == nil || !fx.dir.Matches(files, nil) {
		t.Errorf("the new file was removed without its replacement: %v", err)
	}
}

func TestStageNeedsBackupOfEveryEntry(t *testing.T) {
	for _, copyBackups := range []bool{false, true} {
		fx := newFixture(t)
		fx.dir.copyBackups = copyBackups
		must.OK(t, os.Symlink("target", fx.path+"/link"))
		files := []File{testFile("link", "1"), testFile("new", "1"), testFile("notes.txt", "1")}
		must.OK(t, fx.dir.Stage(files, nil))
		must.OK(t, fx.dir.Switch(files, nil))
		must.OK(t, fx.dir.Rollback())
		fx.checkContents("link=target notes.txt=notes")
		if err := fx.dir.Stage([]File{testFile(strings.Repeat("x", 255), "1")}, nil); err == nil {
			t.Error("a file that cannot be written was staged")
		}
		must.OK(t, os.Mkdir(fx.path+"/new", 0o700))
		if err := fx.dir.Stage(files, nil); !errors.Is(err, ErrOccupied) {
			t.Errorf("got %v, want ErrOccupied", err)
		}
	}
}

func TestClearDoesNotFollowSymlink(t *testing.T) {
	fx := newFixture(t)
	must.OK(t, os.Symlink(".", filepath.Join(fx.path, StagingName)))
	must.OK(t, fx.dir.Clear())
	fx.checkContents("notes.txt=notes")
}

func TestClearStopsIfStagingDirCannotBeExamined(t *testing.T) {
	dir := must.Get(Open(t.TempDir(), "/"))(t)
	must.OK(t, dir.Close())
	err := dir.Clear()
	if pathErr, ok := errors.AsType[*os.PathError](err); !ok || pathErr.Op != "stat" {
		t.Errorf("got %v, want the error of stat", err)
	}
}

func TestClearWritesNothingWithoutStagingDir(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	root := t.TempDir()
	nstest.Mount(t, "tmpfs", root, "tmpfs", syscall.MS_RDONLY, "mode=755")
	dir := must.Get(Open(root, "/"))(t)
	defer dir.Close()
	if err := dir.Clear(); err != nil {
		t.Errorf("on a read-only file system: %v", err)
	}
}

func TestRollbackRejectsStagingDirOfAnotherUser(t *testing.T) {
	testenv.Require(t, testenv.Root())
	fx := newFixture(t)
	files := []File{testFile("notes.txt", "new")}
	must.OK(t, fx.dir.Stage(files, nil))
	must.OK(t, fx.dir.Switch(files, nil))
	must.OK(t, os.Chown(filepath.Join(fx.path, StagingName), 4711, 4711))
	if err := fx.dir.Rollback(); err == nil {
		t.Error("Rollback reports success")
	}
	fx.checkContents("notes.txt=new")
}

func TestMatchesDetectsEachDifference(t *testing.T) {
	fx := newFixture(t)
	file := testFile("a", "1")
	must.OK(t, fx.dir.dir.Create(file.File))
	must.OK(t, os.Symlink("target", fx.path+"/link"))
	if !fx.dir.Matches([]File{file}, []string{"gone"}) || fx.dir.Matches(nil, []string{"a"}) || fx.dir.Matches(nil, []string{strings.Repeat("x", 256)}) {
		t.Error("wrong result for an obsolete file")
	}
	for name, edit := range map[string]func(*File){
		"owner":   func(f *File) { f.UID++ },
		"group":   func(f *File) { f.GID++ },
		"content": func(f *File) { f.Content = []byte("2") },
		"target":  func(f *File) { f.Name, f.Link = "link", "other" },
	} {
		other := file
		edit(&other)
		if fx.dir.Matches([]File{other}, nil) {
			t.Errorf("another %s matches", name)
		}
	}
}

func TestUnreadableFileIsNotAbsent(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fx := newFixture(t)
	nstest.FailReads(t, fx.path+"/notes.txt")
	if files, err := fx.dir.ReadExisting([]string{"notes.txt"}, 100); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, %v, want EIO", files, err)
	}
}
