// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// withSealedKey adds a fake sealed key to item. The installer treats sealed keys as opaque, so base64 is
// enough.
func withSealedKey(item Item) Item {
	item.Sealed = []byte("sealed " + base64.StdEncoding.EncodeToString(item.Key))
	return item
}

func fakeUnseal(_ context.Context, sealed []byte, _ *x509.Certificate) (KeyPEM, error) {
	key, ok := bytes.CutPrefix(sealed, []byte("sealed "))
	if !ok {
		return nil, errors.New("not sealed here")
	}
	return base64.StdEncoding.DecodeString(string(key))
}

func (h *testHost) sealedItems() []Item {
	items := h.allItems()
	for i := range items {
		items[i] = withSealedKey(items[i])
	}
	return items
}

const keylimeRunDir = "run/omen-agent/keylime"

// reboot simulates a reboot by killing the fake services and emptying /run.
func (h *testHost) reboot() {
	h.t.Helper()
	files, err := filepath.Glob(h.path("run/*.pid"))
	must.OK(h.t, err)
	h.stopAll()
	for _, file := range files {
		content, err := os.ReadFile(file)
		must.OK(h.t, err)
		h.killAndAwaitReaped(strings.TrimSpace(string(content)))
	}
	must.OK(h.t, os.RemoveAll(h.path("run")))
	h.mkdir("run")
}

// killAndAwaitReaped kills the process with the given PID, and waits until the PID no longer
// exists.
func (h *testHost) killAndAwaitReaped(pidText string) {
	h.t.Helper()
	pid := must.Get(strconv.Atoi(pidText))(h.t)
	wait.For(h.t, 10*time.Second, "process "+pidText+" to exit", func() bool {
		return syscall.Kill(pid, syscall.SIGKILL) != nil
	})
}

// useTmpfsKeyPaths points the fake services directly at the unsealed keys of the next generation.
// The services cannot follow the key symlinks, whose absolute targets are valid only inside the
// test root.
func (h *testHost) useTmpfsKeyPaths(items []Item) []Item {
	number := 1
	if current, err := h.installer.Current(); err == nil {
		number = current.Generation + 1
	}
	for i, item := range items {
		for j, arg := range item.Service.Start {
			if strings.HasSuffix(arg, ".key") && item.Sealed != nil {
				items[i].Service.Start[j] = h.path(keylimeRunDir + "/" + generation.NameOf(number) + "/" + item.Name + ".key")
			}
		}
	}
	return items
}

func TestUnsealedKeysExistOnlyOnTmpfs(t *testing.T) {
	h := newTestHost(t)
	h.mkdir("run")
	items := h.useTmpfsKeyPaths(h.sealedItems())
	must.OK(t, h.renew(items...))
	if target, err := os.Readlink(h.path(keylimeLiveDir + "/verifier.key")); err != nil || target != "/"+keylimeRunDir+"/gen-000001/verifier.key" {
		t.Errorf("link to %q, %v", target, err)
	}
	if mode, uid := h.modeAndOwner(keylimeRunDir + "/gen-000001/verifier.key"); mode != 0o600 || uid != serviceUID {
		t.Errorf("plain key: %o of %d", mode, uid)
	}
	for path, content := range h.snapshot("var/lib/omen-agent") {
		if strings.Contains(content, "PRIVATE KEY") {
			t.Errorf("%s holds a plain key", path)
		}
	}
	if h.servedSerial(keylime.Verifier) != h.installedSerial("verifier") {
		t.Error("not served")
	}
	if damage := must.Get(h.installer.Current())(t).Damage; len(damage) > 0 {
		t.Errorf("%v", damage)
	}
}

func TestSealedKeyIsCarriedOver(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		mutate      func(h *testHost)
		opener      Opener
		wantDamaged bool
	}{
		"from the tmpfs": {func(*testHost) {}, nil, false},
		"opened":         {(*testHost).reboot, fakeUnseal, false},
		"another key there": {func(h *testHost) {
			h.write(keylimeRunDir+"/gen-000001/tenant.key", h.read(keylimeLiveDir+"/registrar.key"), 0o600)
		}, fakeUnseal, false},
		"no opener": {(*testHost).reboot, nil, true},
		"unsealing fails": {(*testHost).reboot, func(context.Context, []byte, *x509.Certificate) (KeyPEM, error) {
			return nil, errors.New("PCR 7 moved")
		}, true},
		"unseals to a different key": {(*testHost).reboot, func(context.Context, []byte, *x509.Certificate) (KeyPEM, error) {
			_, key := testca.New(t, "other").Issue(t, testca.LeafOptions{Name: "x", Usages: testca.ClientUsage()})
			return KeyPEM(key), nil
		}, true},
		"blob changed": {func(h *testHost) { h.reboot(); h.write(keylimeCurrentDir+"/tenant.sealed", "sealed AAAA", 0o400) }, fakeUnseal, true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.mkdir("run")
			items := []Item{withSealedKey(h.item("tenant", keylime.Tenant)), h.item("registrar", keylime.Registrar)}
			must.OK(t, h.renew(items...))
			key := string(items[0].Key)
			tc.mutate(h)
			h.installer.Open = tc.opener
			next := []Item{{Name: "tenant", Profile: keylime.Tenant}, h.item("registrar", keylime.Registrar)}
			if err := h.renew(next...); errors.Is(err, ErrCannotCarryOver) != tc.wantDamaged {
				t.Fatalf("got %v", err)
			} else if tc.wantDamaged {
				t.Log(err)
				if got, err := h.installer.Current(); err != nil || got.Generation != 1 {
					t.Errorf("current: %+v, %v", got, err)
				}
				damaged, err := h.installer.DamagedCertificates(t.Context(), next)
				if err != nil || len(damaged) != 1 || damaged[0].Certificate != "tenant" {
					t.Errorf("spoiled: %v, %v", damaged, err)
				}
				return
			}
			if h.read(keylimeRunDir+"/gen-000002/tenant.key") != key {
				t.Error("the key did not come along")
			}
			if mode, uid := h.modeAndOwner(keylimeRunDir + "/gen-000002/tenant.key"); mode != 0o600 || uid != serviceUID {
				t.Errorf("%o of %d", mode, uid)
			}
		})
	}
}

func TestSwitchFromSealedKeyToKeyFile(t *testing.T) {
	h := newTestHost(t)
	h.mkdir("run")
	must.OK(t, h.renew(withSealedKey(h.item("tenant", keylime.Tenant))))
	must.OK(t, h.renew(h.item("tenant", keylime.Tenant)))
	if _, err := os.Lstat(h.path(keylimeLiveDir + "/tenant.sealed")); err == nil {
		t.Error("the old sealed key was carried over")
	}
	if info, err := os.Lstat(h.path(keylimeLiveDir + "/tenant.key")); err != nil || !info.Mode().IsRegular() {
		t.Errorf("%v, %v", info, err)
	}
	must.OK(t, h.renew(h.item("tenant", keylime.Tenant)))
	if left, err := filepath.Glob(h.path(keylimeRunDir + "/*")); err != nil || len(left) > 0 {
		t.Errorf("plain keys of sets that are gone: %v, %v", left, err)
	}
}

func TestPruneRemovesUnsealedKeys(t *testing.T) {
	h := newTestHost(t)
	h.mkdir("run")
	h.write(keylimeRunDir+"/gen-000777/tenant.key", "of a set that is no more", 0o600)
	for range 4 {
		must.OK(t, h.renew(withSealedKey(h.item("tenant", keylime.Tenant))))
	}
	left, err := filepath.Glob(h.path(keylimeRunDir + "/*"))
	if want := []string{h.path(keylimeRunDir + "/gen-000003"), h.path(keylimeRunDir + "/gen-000004")}; err != nil || cmp.Diff(want, left) != "" {
		t.Errorf("left: %v, %v", left, err)
	}
}

func TestOrderBackUnsealsKeys(t *testing.T) {
	for name, reboot := range map[string]bool{"same boot": false, "after a reboot": true} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.mkdir("run")
			first := withSealedKey(h.item("tenant", keylime.Tenant))
			must.OK(t, h.renew(first))
			must.OK(t, h.renew(withSealedKey(h.item("tenant", keylime.Tenant))))
			if reboot {
				h.reboot()
				if err := h.installPrevious(Item{Name: "tenant", Profile: keylime.Tenant}); !errors.Is(err, ErrNoUsablePrevious) || !errors.Is(err, ErrNoPlainKey) {
					t.Errorf("without an opener: %v", err)
				}
				h.installer.Open = fakeUnseal
			}
			must.OK(t, h.installPrevious(Item{Name: "tenant", Profile: keylime.Tenant}))
			if h.read(keylimeRunDir+"/gen-000001/tenant.key") != string(first.Key) {
				t.Error("the key of the previous generation is missing")
			}
		})
	}
}

func TestRollbackRestoresSealedKeys(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.mkdir("run")
	must.OK(t, h.renew(h.useTmpfsKeyPaths(h.sealedItems())...))
	verifier := h.installedSerial("verifier")
	items := h.useTmpfsKeyPaths(h.sealedItems())
	h.addVerifierArgsOnce(items, "-cert", "/nonexistent")
	if err := h.renew(items...); err == nil {
		t.Fatal("accepted")
	}
	if h.installedSerial("verifier") != verifier {
		t.Error("the previous generation was not restored")
	}
	if _, err := os.Stat(h.path(keylimeRunDir + "/gen-000001/verifier.key")); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(h.path(keylimeRunDir + "/gen-000002")); err == nil {
		t.Error("plain keys of the refused set are left")
	}
}

func TestInstallRejectsUnusableRunDirectory(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	root := newTmpfs(t)
	h := newTestHostIn(t, root)
	must.OK(t, h.renew(h.allItems()...))
	etc, state, verifier := h.snapshot("etc"), h.snapshot("var/lib/omen-agent"), h.servedSerial(keylime.Verifier)
	pids := h.read("run/keylime_verifier.pid")
	tmpfs := func(run string, flags uintptr, options string) {
		must.OK(t, syscall.Mount("tmpfs", run, "tmpfs", flags, "mode=0755"+options))
	}
	disk := filepath.Join(root, "disk")
	must.OK(t, os.Mkdir(disk, 0o755))
	for _, tc := range []struct {
		name   string
		mutate func(run string)
		want   error
		hint   string
	}{
		{"a disk", func(run string) {
			must.OK(t, syscall.Mount("overlay", run, "overlay", 0, "lowerdir="+h.path("etc")+":"+disk))
		}, ErrNotMemory, "mount a tmpfs"},
		{"full", func(run string) {
			tmpfs(run, 0, ",size=16k,nr_inodes=32")
			must.OK(t, os.MkdirAll(run+"/omen-agent/keylime", 0o711))
			fillFileSystem(t, run+"/filler")
		}, syscall.ENOSPC, "in memory"},
		{"a service's", func(run string) {
			tmpfs(run, 0, "")
			must.OK(t, os.Mkdir(run+"/omen-agent", 0o755))
			must.OK(t, os.Chown(run+"/omen-agent", serviceUID, serviceUID))
		}, nil, "chown -h root"},
		{"symlink", func(run string) { tmpfs(run, 0, ""); must.OK(t, os.Symlink("/etc", run+"/omen-agent")) }, syscall.ENOTDIR, ""},
		{"read-only", func(run string) { tmpfs(run, syscall.MS_RDONLY, "") }, syscall.EROFS, "writable"},
	} {
		tc.mutate(h.path("run"))
		items := h.allItems()
		items[3] = withSealedKey(items[3])
		err := h.renew(items...)
		if err == nil || tc.want != nil && !errors.Is(err, tc.want) || !strings.Contains(errhint.Of(err), tc.hint) {
			t.Errorf("%s: %v, hint %q", tc.name, err, errhint.Of(err))
		}
		t.Log(tc.name, err)
		must.OK(t, syscall.Unmount(h.path("run"), syscall.MNT_DETACH))
		if diff := cmp.Diff(etc, h.snapshot("etc")); diff != "" {
			t.Errorf("%s: /etc changed:\n%s", tc.name, diff)
		}
		if diff := cmp.Diff(state, h.snapshot("var/lib/omen-agent")); diff != "" {
			t.Errorf("%s: the sets changed:\n%s", tc.name, diff)
		}
		if h.servedSerial(keylime.Verifier) != verifier || h.read("run/keylime_verifier.pid") != pids {
			t.Errorf("%s: the service was touched", tc.name)
		}
	}
}

// TestDetachReplacesKeySymlinksWithFiles checks that detached keys survive a reboot without
// omen-agent, and that the next renewal seals them again.
func TestDetachReplacesKeySymlinksWithFiles(t *testing.T) {
	h := newTestHost(t)
	h.mkdir("run")
	must.OK(t, h.renew(withSealedKey(h.tenantItem())))
	link := h.path(keylimeLiveDir + "/tenant.key")
	plain := h.read(keylimeRunDir + "/gen-000001/tenant.key")
	if left, err := h.installer.Detach(); err != nil || len(left) > 0 {
		t.Fatalf("%v, %v", left, err)
	}
	h.reboot()
	if h.read(keylimeLiveDir+"/tenant.key") != plain {
		t.Error("another key")
	}
	if mode, uid := h.modeAndOwner(keylimeLiveDir + "/tenant.key"); mode != 0o600 || uid != serviceUID {
		t.Errorf("the key has mode %o and belongs to %d", mode, uid)
	}
	if damage := must.Get(h.installer.Current())(t).Damage; len(damage) == 0 {
		t.Errorf("the detached key is not reported as damage: %v", damage)
	}
	must.OK(t, h.renew(withSealedKey(h.tenantItem())))
	if target, err := os.Readlink(link); err != nil || !strings.HasPrefix(target, "/"+keylimeRunDir) {
		t.Errorf("not sealed again: %q, %v", target, err)
	}
	h.reboot()
	if left, err := h.installer.Detach(); err != nil || len(left) == 0 {
		t.Errorf("a key that is not unsealed was not reported: %v, %v", left, err)
	}
}

func TestDetachWritesKeyDespiteLostState(t *testing.T) {
	for _, lost := range [][]string{{"current", "gen-000001/web.key"}, {record.OriginalName}} {
		h := newTestHost(t)
		item := withSealedKey(h.webItem())
		must.OK(t, h.renew(item))
		for _, name := range lost {
			must.OK(t, os.Remove(h.path(webStoreDir+name)))
		}
		if left, err := h.installer.Detach(); err != nil || len(left) > 0 {
			t.Fatalf("without %v: got %v, %v", lost, left, err)
		}
		h.reboot()
		h.checkContent(webKeyPath, string(item.Key))
	}
}
