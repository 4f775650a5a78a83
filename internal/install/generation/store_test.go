// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/safefs"
)

// A testStore is the store of the set "web" on a tmpfs.
type testStore struct {
	Store
	t *testing.T
}

// newTestStore returns a store with the given generations, each of which has a sealed key.
func newTestStore(t *testing.T, numbers ...int) testStore {
	t.Helper()
	testenv.Require(t, testenv.Root())
	root := must.Get(os.MkdirTemp("/dev/shm", "omen-store-"))(t)
	t.Cleanup(func() { os.RemoveAll(root) })
	must.OK(t, os.Mkdir(root+"/run", 0o755))
	must.OK(t, Make(root, "/state", "web"))
	s := testStore{must.Get(Open(root, "/state", "web"))(t), t}
	t.Cleanup(s.Close)
	chain, key := testca.New(t, "CA").Issue(t, testca.LeafOptions{Name: "web.test"})
	for _, number := range numbers {
		must.OK(t, s.Write(number, []safefs.File{record.File("web.crt", chain), record.File("web.key", key), record.File("web.sealed", []byte("sealed"))}))
	}
	return s
}

func (s testStore) path(name string) string { return filepath.Join(s.Dir.Path(), name) }

// replace puts a regular file at a path in the store.
func (s testStore) replace(name string) {
	s.t.Helper()
	must.OK(s.t, os.MkdirAll(filepath.Dir(s.path(name)), 0o700))
	must.OK(s.t, os.RemoveAll(s.path(name)))
	must.OK(s.t, os.WriteFile(s.path(name), []byte("replaced"), 0o600))
}

func checkEntries(t *testing.T, dir, want string) {
	t.Helper()
	var names []string
	for _, entry := range must.Get(os.ReadDir(dir))(t) {
		names = append(names, entry.Name())
	}
	if got := strings.Join(names, " "); got != want {
		t.Errorf("%s contains %q, want %q", dir, got, want)
	}
}

func TestPruneRemovesOnlyUnlistedGenerations(t *testing.T) {
	s := newTestStore(t, 1, 2)
	for _, name := range []string{"gen--00001", "gen-1000000", "gen-3", "refused-000004"} {
		s.replace(name + "/file")
	}
	must.OK(t, s.Prune(2))
	checkEntries(t, s.path(""), "gen--00001 gen-000002 gen-1000000 gen-3 refused-000004")
	checkEntries(t, s.root+s.runPath(), "gen-000002")
	if got := must.Get(s.Numbers())(t); !slices.Equal(got, []int{2}) {
		t.Errorf("generations: %v", got)
	}
}

func TestPruneRefusedKeepsNewestIfComplete(t *testing.T) {
	for file, want := range map[string]string{
		"refused-000002/" + ManifestName: "refused-000002",
		"refused-000002/web.crt":         "",
		"refused-000002":                 "refused-000001 refused-000002",
	} {
		s := newTestStore(t)
		s.replace("refused-000001/" + ManifestName)
		s.replace(file)
		if err := s.PruneRefused(); (err != nil) != (file == "refused-000002") {
			t.Errorf("%s: %v", file, err)
		}
		checkEntries(t, s.path(""), want)
	}
}

func TestGenerationIsRefusedOnlyWithoutKeys(t *testing.T) {
	s := newTestStore(t, 1, 2)
	must.OK(t, s.Refuse(1))
	checkEntries(t, s.path("refused-000001"), ManifestName+" web.crt")
	checkEntries(t, s.root+s.runPath(), "gen-000002")
	s.replace("gen-000002/copy/web.key")
	if err := s.Refuse(2); err == nil {
		t.Error("refused although a key remains")
	}
	checkEntries(t, s.path(""), "gen-000002 refused-000001")
}

func TestFailedWriteRemovesOnlyItsOwnGeneration(t *testing.T) {
	s := newTestStore(t, 1)
	for _, number := range []int{1, 2} {
		if err := s.Write(number, []safefs.File{{Name: "twice"}, {Name: "twice"}}); err == nil {
			t.Errorf("generation %d was written", number)
		}
	}
	checkEntries(t, s.path(""), "gen-000001")
}

func TestMoveDamagedAsideKeepsIntactAndUnknownEntries(t *testing.T) {
	s := newTestStore(t, 1)
	must.OK(t, s.SwitchTo(1))
	wantKept := map[string]bool{
		"gen-000001/notes": true, "doubts": true, "notes": true, "other/dir/file": true,
		"gen-000001/dir/file": false, "gen-000002": false, "refused-000003": false, "current.new/file": false, "access/file": false,
	}
	for name := range wantKept {
		s.replace(name)
	}
	wantKept[CurrentName] = true
	must.OK(t, s.MoveDamagedAside(slog.New(slog.DiscardHandler), "doubts", "access"))
	for name, want := range wantKept {
		if _, err := os.Lstat(s.path(name)); (err == nil) != want {
			t.Errorf("%s: %v, want it kept: %t", name, err, want)
		}
	}
}

func TestRestoredCopyLosesOnlyPlaintextKeysAndHardLinks(t *testing.T) {
	s := newTestStore(t, 1)
	for _, name := range []string{"web.key", "web.sealed", "file.key", "link.sealed", "dir/file"} {
		s.replace("current/" + name)
	}
	must.OK(t, os.Symlink("elsewhere", s.path("current/link.key")))
	must.OK(t, os.Link(s.path("gen-000001/web.crt"), s.path("current/web.crt")))
	must.OK(t, s.MoveDamagedAside(slog.New(slog.DiscardHandler)))
	checkEntries(t, s.path("current.bad"), "dir file.key link.key link.sealed web.sealed")
}

func TestKeyIsRelinkedOnlyIfOtherFilesAreIntact(t *testing.T) {
	for replaced, want := range map[string]bool{"added": true, "web.sealed": false, ManifestName: false} {
		s := newTestStore(t, 1)
		s.replace("gen-000001/web.key")
		s.replace("gen-000001/" + replaced)
		relinked := must.Get(s.RelinkSealedKeys(1, slog.New(slog.DiscardHandler)))(t)
		if _, err := os.Readlink(s.path("gen-000001/web.key")); relinked != want || (err == nil) != want {
			t.Errorf("%s: relinked: %t, %v", replaced, relinked, err)
		}
		if _, err := os.ReadFile(s.path("gen-000001/" + replaced)); err != nil {
			t.Error(err)
		}
	}
}

func TestUnsealWritesOnlyMissingKeyThatMatches(t *testing.T) {
	s := newTestStore(t, 1)
	keyPath := s.root + s.PlainPath(1, "web.key")
	key := must.Get(os.ReadFile(keyPath))(t)
	unseal := func(key []byte) ([]string, error) {
		open := func(context.Context, []byte, *x509.Certificate) (keypair.KeyPEM, error) { return key, nil }
		return s.Unseal(t.Context(), 1, must.Get(s.Read(1))(t), open)
	}
	if names := must.Get(unseal(key))(t); len(names) > 0 {
		t.Error("an intact key was replaced")
	}
	must.OK(t, os.Remove(keyPath))
	if _, err := unseal([]byte("other key")); err == nil {
		t.Error("a wrong key was accepted")
	}
	checkEntries(t, filepath.Dir(keyPath), "")
	must.Get(unseal(key))(t)
	checkEntries(t, filepath.Dir(keyPath), "web.key")
}

func TestReadErrorIsNotDamage(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newTestStore(t, 1, 2)
	must.OK(t, s.Write(3, []safefs.File{record.File("web.key", nil)}))
	s.replace(AccessName)
	s.replace("current/web.sealed")
	inspect := func() error { _, _, err := s.Inspect(1); return err }
	for file, call := range map[string]func() error{
		s.path("gen-000001/" + ManifestName): inspect,
		s.path("gen-000001/web.sealed"):      inspect,
		s.root + s.PlainPath(1, "web.key"):   inspect,
		s.path("gen-000001/web.crt"):         func() error { _, err := s.WriteTime(2, "web"); return err },
		s.path("gen-000003/web.key"):         func() error { _, err := s.Repair(3); return err },
		s.path(AccessName):                   func() error { return s.ApplyACLs(1) },
		s.path("current/web.sealed"):         func() error { return s.MoveDamagedAside(slog.New(slog.DiscardHandler)) },
	} {
		restore := nstest.FailReads(t, file)
		if err := call(); !errors.Is(err, syscall.EIO) {
			t.Fatalf("%s: got %v, want EIO", file, err)
		}
		restore()
		must.OK(t, call())
	}
}
