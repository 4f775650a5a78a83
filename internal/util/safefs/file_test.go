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
		if data, err := ReadFile(dir+name, 10); err != nil || string(data) != "0123456789" {
			t.Errorf("%s: %q, %v", name, data, err)
		}
		if data, err := ReadFile(dir+name, 9); !errors.Is(err, ErrTooLarge) || string(data) != "012345678" {
			t.Errorf("%s, of which 9 bytes may be read: %q, %v", name, data, err)
		}
	}
	for path, want := range map[string]error{dir + "/pipe": errNotRegular, dir: errNotRegular, "/dev/zero": errNotRegular, dir + "/none": fs.ErrNotExist} {
		if data, err := ReadFile(path, 10); !errors.Is(err, want) || data != nil {
			t.Errorf("%s: %q, %v", path, data, err)
		}
	}
}

func TestReadFileChecked(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/file", []byte("text"), 0o640), os.Symlink("file", dir+"/link"))
	errMode := errors.New("others may read it")
	checkPrivate := func(info fs.FileInfo) error {
		if info.Mode().Perm()&0o077 != 0 {
			return errMode
		}
		return nil
	}
	if data, _, err := ReadFileChecked(dir+"/file", 10, checkPrivate); !errors.Is(err, errMode) || data != nil {
		t.Errorf("%q, %v", data, err)
	}
	must.OK(t, os.Chmod(dir+"/file", 0o600))
	if data, info, err := ReadFileChecked(dir+"/file", 10, checkPrivate); err != nil || string(data) != "text" || info.Size() != 4 {
		t.Errorf("%q, %v, %v", data, info, err)
	}
	if data, _, err := ReadFileChecked(dir+"/link", 10, checkPrivate); !errors.Is(err, syscall.ELOOP) || data != nil {
		t.Errorf("a link: %q, %v", data, err)
	}
}

// A reader must always see one complete version of the file, even with many concurrent writers.
func TestConcurrentWriteFileIsAtomic(t *testing.T) {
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
				data, err := ReadFile(path, 1<<14)
				if err != nil || len(data) != 1<<14 || strings.Trim(string(data), string(data[:1])) != "" {
					t.Errorf("%d bytes, %v", len(data), err)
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
	checkDirEntries(t, path[:strings.LastIndex(path, "/")], "file")
}

// If the target name or the temporary name is a symlink or hard link, the link itself must be
// replaced. The linked file must stay unchanged.
func TestReplaceDoesNotWriteThroughLinks(t *testing.T) {
	dir, path := newTestDir(t)
	tempName := ".file.new-" + strconv.Itoa(os.Getpid())
	must.OK(t, os.WriteFile(path+"/other", []byte("kept"), 0o600), os.Symlink("other", path+"/file"), os.Symlink("other", path+"/"+tempName))
	f := File{Name: "file", Mode: 0o600, UID: os.Getuid(), GID: os.Getgid(), Content: []byte("new")}
	must.OK(t, dir.Replace(f), os.Remove(path+"/file"), os.Symlink("other", path+"/file"), os.Link(path+"/other", path+"/waiting"))
	must.OK(t, dir.ReplaceVia(dir, "waiting", f))
	for name, want := range map[string]string{"other": "kept", "file": "new"} {
		if got, err := dir.Read(name, 10); err != nil || string(got.Content) != want {
			t.Errorf("%s: %q, %v", name, got.Content, err)
		}
	}
	checkDirEntries(t, path, "file", "other")
}

// The temporary file of a process that is still running must be left in place.
func TestReplaceRemovesStaleTempFiles(t *testing.T) {
	dir, path := newTestDir(t)
	exitedCmd := exec.Command("true")
	must.OK(t, exitedCmd.Run())
	liveTemp := ".file.new-" + strconv.Itoa(os.Getppid())
	staleTemp := ".file.new-" + strconv.Itoa(exitedCmd.Process.Pid)
	for _, name := range []string{liveTemp, staleTemp, ".file.new-x"} {
		must.OK(t, os.WriteFile(path+"/"+name, nil, 0o600))
	}
	must.OK(t, dir.Replace(File{Name: "file", Mode: 0o600, UID: os.Getuid(), GID: os.Getgid()}))
	checkDirEntries(t, path, liveTemp, ".file.new-x", "file")
}

func TestFailedReplaceLeavesNoTempFile(t *testing.T) {
	dir, path := newTestDir(t)
	must.OK(t, os.MkdirAll(path+"/file/x", 0o755))
	f := File{Name: "file", Mode: 0o600, UID: os.Getuid(), GID: os.Getgid()}
	for op, err := range map[string]error{"replace": dir.Replace(f), "by": dir.ReplaceVia(dir, "waiting", f), "write": WriteFile(path+"/file", nil, 0o600)} {
		if err == nil {
			t.Errorf("%s: replaced a directory", op)
		}
	}
	checkDirEntries(t, path, "file")
}

func checkDirEntries(t *testing.T, path string, want ...string) {
	t.Helper()
	dir, err := Open(path, "/")
	must.OK(t, err)
	defer dir.Close()
	if got, err := dir.Names(); err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, not %v", got, want)
	}
}
