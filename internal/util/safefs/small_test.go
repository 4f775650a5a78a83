// SPDX-License-Identifier: Apache-2.0

package safefs

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestReadFile(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/file", []byte("0123456789"), 0o600), os.Symlink("file", dir+"/link"), syscall.Mkfifo(dir+"/pipe", 0o600))
	for _, name := range []string{"/file", "/link"} {
		if text, err := ReadFile(dir+name, 10); err != nil || string(text) != "0123456789" {
			t.Errorf("%s: %q, %v", name, text, err)
		}
		if text, err := ReadFile(dir+name, 9); !errors.Is(err, ErrTooLarge) || string(text) != "012345678" {
			t.Errorf("%s, of which 9 bytes may be read: %q, %v", name, text, err)
		}
	}
	for path, want := range map[string]error{dir + "/pipe": errNotRegular, dir: errNotRegular, "/dev/zero": errNotRegular, dir + "/none": fs.ErrNotExist} {
		if text, err := ReadFile(path, 10); !errors.Is(err, want) || text != nil {
			t.Errorf("%s: %q, %v", path, text, err)
		}
	}
}

func TestReadVetted(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/file", []byte("text"), 0o640), os.Symlink("file", dir+"/link"))
	errMode := errors.New("others may read it")
	private := func(info fs.FileInfo) error {
		if info.Mode().Perm()&0o077 != 0 {
			return errMode
		}
		return nil
	}
	if text, _, err := ReadVetted(dir+"/file", 10, private); !errors.Is(err, errMode) || text != nil {
		t.Errorf("%q, %v", text, err)
	}
	must.OK(t, os.Chmod(dir+"/file", 0o600))
	if text, info, err := ReadVetted(dir+"/file", 10, private); err != nil || string(text) != "text" || info.Size() != 4 {
		t.Errorf("%q, %v, %v", text, info, err)
	}
	if text, _, err := ReadVetted(dir+"/link", 10, private); !errors.Is(err, syscall.ELOOP) || text != nil {
		t.Errorf("a link: %q, %v", text, err)
	}
}

// A reader sees the old file or the new one, however many write.
func TestWriteFileIsWholeAtAnyTime(t *testing.T) {
	path := t.TempDir() + "/file"
	content := func(n int) []byte { return []byte(strings.Repeat(strconv.Itoa(n), 1<<14)) }
	must.OK(t, WriteFileSynced(path, content(0), 0o640))
	var writers sync.WaitGroup
	for n := range 8 {
		writers.Go(func() {
			for range 20 {
				if err := WriteFile(path, content(n), 0o640); err != nil {
					t.Error(err)
				}
				text, err := ReadFile(path, 1<<14)
				if err != nil || len(text) != 1<<14 || strings.Trim(string(text), string(text[:1])) != "" {
					t.Errorf("%d bytes, %v", len(text), err)
				}
			}
		})
	}
	writers.Wait()
	info, err := os.Stat(path)
	must.OK(t, err)
	if info.Mode() != 0o640 {
		t.Error(info.Mode())
	}
	wantNames(t, path[:strings.LastIndex(path, "/")], "file")
}

// What lies at the names that are used is replaced, and not written through.
func TestReplaceWritesThroughNothing(t *testing.T) {
	dir, path := open(t)
	own := ".file.new-" + strconv.Itoa(os.Getpid())
	must.OK(t, os.WriteFile(path+"/other", []byte("kept"), 0o600), os.Symlink("other", path+"/file"), os.Symlink("other", path+"/"+own))
	f := File{Name: "file", Mode: 0o600, UID: os.Getuid(), GID: os.Getgid(), Content: []byte("new")}
	must.OK(t, dir.Replace(f), os.Remove(path+"/file"), os.Symlink("other", path+"/file"), os.Link(path+"/other", path+"/waiting"))
	must.OK(t, dir.ReplaceBy(dir, "waiting", f))
	for name, want := range map[string]string{"other": "kept", "file": "new"} {
		if got, err := dir.Read(name, 10); err != nil || string(got.Content) != want {
			t.Errorf("%s: %q, %v", name, got.Content, err)
		}
	}
	wantNames(t, path, "file", "other")
}

// What a process that ended left is removed; what another one writes is its own.
func TestReplaceSweepsWhatTheDeadLeft(t *testing.T) {
	dir, path := open(t)
	ended := exec.Command("true")
	must.OK(t, ended.Run())
	theirs, left := ".file.new-"+strconv.Itoa(os.Getppid()), ".file.new-"+strconv.Itoa(ended.Process.Pid)
	for _, name := range []string{theirs, left, ".file.new-x"} {
		must.OK(t, os.WriteFile(path+"/"+name, nil, 0o600))
	}
	must.OK(t, dir.Replace(File{Name: "file", Mode: 0o600, UID: os.Getuid(), GID: os.Getgid()}))
	wantNames(t, path, theirs, ".file.new-x", "file")
}

// What cannot be put in its place leaves nothing.
func TestReplaceThatFailsLeavesNothing(t *testing.T) {
	dir, path := open(t)
	must.OK(t, os.MkdirAll(path+"/file/x", 0o755))
	f := File{Name: "file", Mode: 0o600, UID: os.Getuid(), GID: os.Getgid()}
	for what, err := range map[string]error{"replace": dir.Replace(f), "by": dir.ReplaceBy(dir, "waiting", f), "write": WriteFile(path+"/file", nil, 0o600)} {
		if err == nil {
			t.Errorf("%s: replaced a folder", what)
		}
	}
	wantNames(t, path, "file")
}

func wantNames(t *testing.T, path string, want ...string) {
	t.Helper()
	dir, err := Open(path, "/")
	must.OK(t, err)
	defer dir.Close()
	if got, err := dir.Names(); err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, not %v", got, want)
	}
}
