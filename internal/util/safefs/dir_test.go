// SPDX-License-Identifier: Apache-2.0

package safefs

import (
	"errors"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func newTestDir(t *testing.T) (*Dir, string) {
	t.Helper()
	path := t.TempDir()
	dir, err := Open(path, "/")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dir.Close() })
	return dir, path
}

func TestDirRejectsInvalidEntryNames(t *testing.T) {
	dir, _ := newTestDir(t)
	for _, name := range []string{"", ".", "..", "a/b", "/etc", "a\x00b", "../x"} {
		_, errSub := dir.OpenSubdir(name)
		_, errRead := dir.Read(name, 1)
		_, errStat := dir.Stat(name)
		for op, err := range map[string]error{
			"sub": errSub, "read": errRead, "stat": errStat, "create": dir.Create(File{Name: name}), "remove": dir.Remove(name),
			"symlink": dir.Symlink("x", name), "rename": dir.Rename("a", name), "from": dir.Rename(name, "a"),
		} {
			if !errors.Is(err, fs.ErrInvalid) {
				t.Errorf("%s %q: %v", op, name, err)
			}
		}
	}
}

func TestDirDoesNotFollowLinks(t *testing.T) {
	dir, path := newTestDir(t)
	must.OK(t, os.WriteFile(path+"/secret", []byte("x"), 0o600), os.Mkdir(path+"/folder", 0o755),
		os.Symlink("secret", path+"/file-link"), os.Symlink("folder", path+"/folder-link"), os.Symlink("/proc/self/root", path+"/magic"),
		os.Link(path+"/secret", path+"/second-name"), syscall.Mkfifo(path+"/pipe", 0o600))
	for _, name := range []string{"file-link", "second-name", "secret", "pipe", "folder"} {
		if _, err := dir.Read(name, 100); err == nil {
			t.Errorf("read %s", name)
		}
	}
	for _, name := range []string{"folder-link", "magic"} {
		if _, err := dir.OpenSubdir(name); err == nil {
			t.Errorf("opened %s", name)
		}
	}
	if err := dir.Create(File{Name: "file-link"}); !errors.Is(err, fs.ErrExist) {
		t.Errorf("created through a symlink: %v", err)
	}
	must.OK(t, dir.Remove("file-link"))
	if _, err := os.Stat(path + "/secret"); err != nil {
		t.Error(err)
	}
}

func TestCreateAndMkdirIgnoreUmask(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir, path := newTestDir(t)
	old := syscall.Umask(0o777)
	defer syscall.Umask(old)
	must.OK(t, dir.Create(File{Name: "f", Mode: 0o644, UID: os.Getuid(), GID: os.Getgid(), Content: []byte("abc")}))
	info, err := os.Stat(path + "/f")
	if err != nil || info.Mode() != 0o644 || info.Size() != 3 {
		t.Errorf("%v, %v", info, err)
	}
	sub, err := dir.Mkdir("d", 0o711, os.Getuid(), os.Getgid())
	must.OK(t, err)
	defer sub.Close()
	if self, err := sub.StatSelf(); err != nil || self.Mode != 0o711 || self.Kind != Directory {
		t.Errorf("%+v, %v", self, err)
	}
}

func TestCreateRemovesPartialFile(t *testing.T) {
	dir, path := newTestDir(t)
	limit := syscall.Rlimit{}
	must.OK(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit))
	signal.Ignore(syscall.SIGXFSZ)
	must.OK(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 2, Max: limit.Max}))
	err := dir.Create(File{Name: "f", Mode: 0o600, UID: os.Getuid(), GID: os.Getgid(), Content: []byte("abc")})
	must.OK(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit))
	if !errors.Is(err, syscall.EFBIG) {
		t.Errorf("got %v", err)
	}
	if leftovers, err := filepath.Glob(path + "/*"); err != nil || len(leftovers) > 0 {
		t.Errorf("left: %v, %v", leftovers, err)
	}
}

func TestReadEnforcesSizeLimit(t *testing.T) {
	dir, path := newTestDir(t)
	must.OK(t, os.WriteFile(path+"/f", make([]byte, 10), 0o600))
	if _, err := dir.Read("f", 10); err != nil {
		t.Error(err)
	}
	if _, err := dir.Read("f", 9); !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %v", err)
	}
}

func TestExchangeAndRemoveFlat(t *testing.T) {
	dir, path := newTestDir(t)
	must.OK(t, os.MkdirAll(path+"/folder/deep", 0o755), os.WriteFile(path+"/folder/f", nil, 0o600), os.Symlink("x", path+"/link"))
	must.OK(t, dir.Exchange("folder", "link"))
	if target, err := dir.ReadLink("folder"); err != nil || target != "x" {
		t.Errorf("%q, %v", target, err)
	}
	if err := dir.RemoveFlatDir("link"); err == nil {
		t.Error("removed a directory that has a subdirectory")
	}
	must.OK(t, os.Remove(path+"/link/deep"), dir.RemoveFlatDir("link"), dir.RemoveFlatDir("link"))
	if names, err := dir.Names(); err != nil || len(names) != 1 {
		t.Errorf("%v, %v", names, err)
	}
}

func TestOpenDoesNotEscapeRoot(t *testing.T) {
	root := t.TempDir()
	must.OK(t, os.MkdirAll(root+"/srv/state", 0o755), os.Mkdir(root+"/var", 0o755), os.Symlink("/srv", root+"/var/lib"), os.Symlink("../../../../../../etc", root+"/out"))
	dir, err := Open(root, "/var/lib/state")
	must.OK(t, err)
	dir.Close()
	if dir, err := Open(root, "/out/ssl"); err == nil {
		t.Errorf("opened %s", dir.Path())
	}
}
