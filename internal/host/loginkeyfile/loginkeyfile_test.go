// SPDX-License-Identifier: Apache-2.0

package loginkeyfile

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testenv"
)

func storedKey(t *testing.T, path string) loginkey.Public {
	t.Helper()
	return loginkey.PublicOf(must.Get(Load(path))(t))
}

func TestEnsureReplacesOnlyDamagedKey(t *testing.T) {
	root := t.TempDir()
	first := must.Get(Ensure(root))(t)
	must.OK(t, first.Public.Check())
	if again := must.Get(Ensure(root))(t); again != first {
		t.Errorf("the key changed from %v to %v", first, again)
	}
	must.OK(t, os.Truncate(root+Path, 40))
	repaired := must.Get(Ensure(root))(t)
	if repaired == first || repaired.Public != storedKey(t, root+Path) {
		t.Errorf("%v is not a new, stored key", repaired)
	}
	if kept := must.Get(os.ReadFile(root + Path + ".damaged"))(t); len(kept) != 40 {
		t.Errorf("the damaged file has become %q", kept)
	}
}

func TestEnsureKeepsKeyThatItCannotRead(t *testing.T) {
	root := t.TempDir()
	must.OK(t, os.MkdirAll(root+Path, 0o700))
	if offer, err := Ensure(root); err == nil {
		t.Errorf("got %v", offer)
	}
}

func TestUnreadableKeyIsNotReportedAsLost(t *testing.T) {
	path := t.TempDir() + Path
	if err := Check(path); err == nil || !strings.Contains(err.Error(), "missing or damaged") {
		t.Errorf("a missing key: got %v", err)
	}
	must.OK(t, os.MkdirAll(path, 0o700))
	if err := Check(path); err != nil && strings.Contains(err.Error(), "missing or damaged") {
		t.Errorf("an unreadable key: got %v", err)
	}
}

func TestConcurrentProcessesOfferOneKey(t *testing.T) {
	root := t.TempDir()
	offers := make([]Offer, 16)
	var group sync.WaitGroup
	for i := range offers {
		group.Go(func() { offers[i], _ = Ensure(root) })
	}
	group.Wait()
	for _, offer := range offers {
		if offer.Public != storedKey(t, root+Path) {
			t.Errorf("%v is not the stored key", offer)
		}
	}
	if files := must.Get(os.ReadDir(filepath.Dir(root + Path)))(t); len(files) != 1 {
		t.Errorf("got the files %v", files)
	}
}

func TestEnsureRefusesKeyThatOthersCanRead(t *testing.T) {
	root := t.TempDir()
	first := must.Get(Ensure(root))(t)
	must.OK(t, os.Chmod(root+Path, 0o640))
	if offer, err := Ensure(root); err == nil {
		t.Errorf("got %v", offer)
	}
	if storedKey(t, root+Path) != first.Public {
		t.Error("the refusal has replaced the key")
	}
}

func TestKeyThatAnotherUserOwnsIsNotPrivate(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root := t.TempDir()
	must.Get(Ensure(root))(t)
	must.OK(t, Check(root+Path))

	must.OK(t, os.Chown(root+Path, 4711, 0))
	if Check(root+Path) == nil {
		t.Error("the key counts as private")
	}
	if offer, err := Ensure(root); err == nil {
		t.Errorf("Ensure has returned %v", offer)
	}
}

func TestKeyOfReadOnlyHostStaysInStateDirectory(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	root := t.TempDir()
	must.OK(t, os.Mkdir(root+"/etc", 0o755))
	nstest.Mount(t, "tmpfs", root+"/etc", "tmpfs", syscall.MS_RDONLY, "")
	first := must.Get(Ensure(root))(t)
	if first.Public != storedKey(t, root+FallbackPath) || Find(root) != root+FallbackPath {
		t.Errorf("%v is not in %s", first, FallbackPath)
	}
	must.OK(t, syscall.Mount("", root+"/etc", "", syscall.MS_REMOUNT, ""))
	if again := must.Get(Ensure(root))(t); again != first {
		t.Errorf("a writable /etc has changed the key from %v to %v", first, again)
	}
}

func TestKeyIsVolatileOnlyInMemoryOrOnOverlay(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	for name, mount := range map[string]func(dir string){
		"tmpfs":   func(dir string) { nstest.Mount(t, "tmpfs", dir, "tmpfs", 0, "") },
		"ramfs":   func(dir string) { nstest.Mount(t, "ramfs", dir, "ramfs", 0, "") },
		"overlay": func(dir string) { nstest.MountOverlay(t, dir, newTmpfs(t)) },
	} {
		root := t.TempDir()
		mount(root)
		if !isOnVolatile(root + Path) {
			t.Errorf("%s: a missing directory is not on its parent's file system", name)
		}
		if got := must.Get(Ensure(root))(t); !got.IsVolatile {
			t.Errorf("%s: got %v", name, got)
		}
	}
	// The tests' own directories may be in memory or on an overlay, so no real disk is certain to exist.
	if isVolatile(unix.EXT4_SUPER_MAGIC) || isVolatile(unix.NFS_SUPER_MAGIC) || isOnVolatile("/proc/none/login.key") {
		t.Error("a key on a disk counts as volatile")
	}
}

func TestReplaceChangesOnlySharedKey(t *testing.T) {
	root := t.TempDir()
	shared := must.Get(Ensure(root))(t).Public
	own := must.Get(Replace(root, shared))(t)
	if own.Public == shared || own.Public != storedKey(t, root+Path) {
		t.Errorf("%v is not a new, stored key", own)
	}
	if again := must.Get(Replace(root, shared))(t); again != own {
		t.Errorf("the key changed from %v to %v", own, again)
	}
}

func TestHostWithVolatileEtcKeepsKeyOnLastingVar(t *testing.T) {
	for name, tc := range map[string]struct {
		volatile []string
		prepare  func(root string)
		want     string
	}{
		"new key":      {volatile: []string{Path}, want: FallbackPath},
		"diskless":     {volatile: []string{Path, FallbackPath}, want: Path},
		"two disks":    {want: Path},
		"existing key": {volatile: []string{Path}, prepare: func(root string) { must.OK(t, create(root+Path, 0o755)) }, want: Path},
		"broken /var":  {volatile: []string{Path}, prepare: func(root string) { must.OK(t, os.Symlink("missing", root+"/var")) }, want: Path},
	} {
		root := t.TempDir()
		if tc.prepare != nil {
			tc.prepare(root)
		}
		got := must.Get(ensure(root, func(path string) bool { return slices.Contains(tc.volatile, strings.TrimPrefix(path, root)) }))(t)
		if Find(root) != root+tc.want || got.Public != storedKey(t, root+tc.want) {
			t.Errorf("%s: got %v in %s", name, got, Find(root))
		}
	}
}

func newTmpfs(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	nstest.Mount(t, "tmpfs", dir, "tmpfs", 0, "")
	return dir
}
