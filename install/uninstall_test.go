// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/errhint"
)

// snapshotWithModes is like snapshot, but also records the mode and owner of every path.
func (h *testHost) snapshotWithModes(name string) map[string]string {
	h.t.Helper()
	entries := h.snapshot(name)
	for path, content := range entries {
		info, err := os.Lstat(path)
		must.OK(h.t, err)
		stat := info.Sys().(*syscall.Stat_t)
		entries[path] = fmt.Sprintf("%s %d:%d %s", info.Mode(), stat.Uid, stat.Gid, content)
	}
	return entries
}

// writeManualSetupWithOddModes is like writeManualSetup, with modes and owners that omen-agent
// would not choose.
func (h *testHost) writeManualSetupWithOddModes() {
	h.writeManualSetup()
	must.OK(h.t, os.Chmod(h.path("etc/keylime/certs"), 0o750))
	must.OK(h.t, os.Lchown(h.path("etc/keylime/certs"), 0, 4712))
	must.OK(h.t, os.Chmod(h.path("etc/keylime/certs/verifier.key"), 0o664))
	must.OK(h.t, os.Lchown(h.path("etc/keylime/certs/verifier.key"), serviceUID, 4712))
}

func (h *testHost) checkUninstalled(etc map[string]string) {
	h.t.Helper()
	if diff := cmp.Diff(etc, h.snapshotWithModes("etc")); diff != "" {
		h.t.Errorf("/etc is not what it was:\n%s", diff)
	}
	for _, dir := range []string{"var/lib/omen-agent", "run/omen-agent"} {
		if _, err := os.Lstat(h.path(dir)); err == nil {
			h.t.Errorf("left: %v", h.listTree(dir))
		}
	}
	if _, err := h.installer.Uninstall(h.t.Context(), nil); !errors.Is(err, ErrNotInstalled) {
		h.t.Errorf("again: %v", err)
	}
}

func TestUninstall(t *testing.T) {
	for name, tc := range map[string]struct {
		setup      func(h *testHost)
		wantFolder string
	}{
		"nothing there":   {func(*testHost) {}, "nothing"},
		"manual setup":    {(*testHost).writeManualSetupWithOddModes, "folder"},
		"empty directory": {func(h *testHost) { h.mkdir("etc/keylime/certs") }, "folder"},
		"a drop-in of our name": {func(h *testHost) {
			h.write("etc/keylime/verifier.conf.d/50-omen.conf", "[verifier]\nmine = 1\n", 0o604)
			h.write("etc/keylime/tenant.conf.d/10-site.conf", "[tenant]\n", 0o400)
			h.chown("etc/keylime/tenant.conf.d/10-site.conf", serviceUID)
			h.chown("etc/keylime/tenant.conf.d", serviceUID)
		}, "nothing"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			tc.setup(h)
			etc := h.snapshotWithModes("etc")
			for n := range 2 {
				items := h.allItems()
				if n == 1 {
					items[0] = h.item("verifier2", keylime.Verifier)
				}
				must.OK(t, h.renew(items...))
			}
			result, err := h.installer.Uninstall(t.Context(), h.allItems())
			if err != nil || result.Folder != tc.wantFolder || len(result.Warnings) > 0 {
				t.Fatalf("%+v, %v", result, err)
			}
			h.checkUninstalled(etc)
		})
	}
}

func TestUninstallRestoresHostFromAnyState(t *testing.T) {
	for name, setup := range map[string]func(h *testHost){
		"return to previous generation": func(h *testHost) { must.OK(h.t, h.installPrevious(h.allItems()...)) },
		"rollback": func(h *testHost) {
			items := h.allItems()
			h.addVerifierArgsOnce(items, "-ca", "/dev/null")
			_ = h.renew(items...)
		},
		"interrupted installation": func(h *testHost) { h.installAndCrash(h.allItems()...) },
		"sealed keys": func(h *testHost) {
			items := h.allItems()
			items[3] = withSealedKey(items[3])
			must.OK(h.t, h.renew(items...))
		},
		"half an uninstallation": func(h *testHost) {
			h.mkdir("etc/keylime/.certs.omen-found")
			h.write("etc/keylime/.certs.omen-found/ca.crt", h.read("var/lib/omen-agent/keylime/gen-000000/ca.crt"), 0o644)
			must.OK(h.t, os.RemoveAll(h.path("etc/keylime/verifier.conf.d")))
		},
		"missing symlink": func(h *testHost) { must.OK(h.t, os.Remove(h.path("etc/keylime/certs"))) },
		"no current generation": func(h *testHost) {
			must.OK(h.t, os.Rename(h.path("etc/keylime/certs"), h.path("etc/keylime/x")))
			must.OK(h.t, os.Remove(h.path("etc/keylime/x")))
			must.OK(h.t, os.CopyFS(h.path("etc/keylime/certs"), os.DirFS(h.path("var/lib/omen-agent/keylime/gen-000000"))))
			must.OK(h.t, os.Remove(h.path("etc/keylime/certs/"+generation.ManifestName)))
			h.setManualSetupModes()
			must.OK(h.t, os.Remove(h.path(keylimeCurrentDir)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			h.mkdir("run")
			h.writeUsableManualSetup()
			etc := h.snapshotWithModes("etc")
			must.OK(t, h.renew(h.allItems()...))
			setup(h)
			result, err := h.installer.Uninstall(t.Context(), h.allItems())
			if err != nil {
				t.Fatalf("%+v, %v", result, err)
			}
			h.checkUninstalled(etc)
		})
	}
}

// setManualSetupModes gives a copied directory the modes and owners that writeUsableManualSetup
// sets.
func (h *testHost) setManualSetupModes() {
	must.OK(h.t, os.Chmod(h.path("etc/keylime/certs"), 0o755))
	files, err := filepath.Glob(h.path("etc/keylime/certs/*"))
	must.OK(h.t, err)
	for _, file := range files {
		mode := os.FileMode(0o644)
		if strings.HasSuffix(file, ".key") {
			mode = 0o600
		}
		must.OK(h.t, os.Chmod(file, mode))
		if mode == 0o600 {
			must.OK(h.t, os.Lchown(file, serviceUID, serviceUID))
		}
	}
}

func TestUninstallStopsOriginallyStoppedServices(t *testing.T) {
	h := newTestHost(t)
	items := h.allItems()
	must.OK(t, h.renew(items...)) // starts the services, which were not running before
	result, err := h.installer.Uninstall(t.Context(), items)
	if err != nil || len(result.Stopped) != 2 || len(result.Restarted) != 0 {
		t.Fatalf("%+v, %v", result, err)
	}
	for _, profile := range []string{"verifier", "registrar"} {
		if _, err := os.Stat(h.path("run/keylime_" + profile + ".pid")); err == nil {
			t.Errorf("%s runs still", profile)
		}
	}
}

func TestUninstallKeepsUnmanagedFiles(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	must.OK(t, h.renew(h.tenantItem()))
	h.write("var/lib/omen-agent/keylime/keep/file", "x", 0o600)
	h.mkdir("var/lib/omen-agent/state")
	must.OK(t, os.Remove(h.path("etc/keylime/certs")))
	must.OK(t, os.Symlink("/etc/pki", h.path("etc/keylime/certs")))
	result, err := h.installer.Uninstall(t.Context(), []Item{h.tenantItem()})
	if err != nil || result.Folder != "left" || len(result.Warnings) != 2 {
		t.Fatalf("%+v, %v", result, err)
	}
	if h.read("var/lib/omen-agent/keylime/keep/file") != "x" {
		t.Error("removed an unmanaged file")
	}
	if left, err := os.ReadDir(h.path("var/lib/omen-agent/keylime")); err != nil || len(left) != 1 {
		t.Errorf("left: %v, %v", left, err)
	}
	if _, err := os.Stat(h.path("var/lib/omen-agent/state")); err != nil {
		t.Error("the agent's state directory was removed: ", err)
	}
}

// TestUninstallWithoutRenameExchange runs on overlayfs, which cannot exchange a directory from its
// lower layer.
func TestUninstallWithoutRenameExchange(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	root := newTmpfs(t)
	h := newTestHostIn(t, root)
	h.writeManualSetupWithOddModes()
	etc := h.snapshotWithModes("etc")
	nstest.MountOverlay(t, h.path("etc"), filepath.Join(root, "layers"))
	must.OK(t, h.renew(h.tenantItem()))
	must.OK(t, h.renew(h.tenantItem()))
	_, err := h.installer.Uninstall(t.Context(), []Item{h.tenantItem()})
	must.OK(t, err)
	h.checkUninstalled(etc)
}

func TestUninstallRemovesCreatedParentDirectory(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, os.RemoveAll(h.path("etc/keylime")))
	etc := h.snapshotWithModes("etc")
	must.OK(t, h.renew(h.item("agent", keylime.Agent)))
	_, err := h.installer.Uninstall(t.Context(), []Item{h.item("agent", keylime.Agent)})
	must.OK(t, err)
	h.checkUninstalled(etc)
}

func TestOriginalGenerationIsNeverPruned(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	original := h.dirContents("etc/keylime/certs")
	for range 3 {
		must.OK(t, h.renew(h.tenantItem()))
	}
	must.OK(t, h.renew(h.allItems()...))
	h.checkAdopted(original)
	names, err := os.ReadDir(h.path("var/lib/omen-agent/keylime"))
	must.OK(t, err)
	var left []string
	for _, entry := range names {
		left = append(left, entry.Name())
	}
	if diff := cmp.Diff([]string{"current", "found", "gen-000000", "gen-000003", "gen-000004"}, left); diff != "" {
		t.Errorf("left:\n%s", diff)
	}
}

func TestConcurrentAgentDuringRollbackAndUninstall(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.tenantItem()))
	must.OK(t, h.renew(h.tenantItem()))
	back := Order{Installer: h.installer, Items: withoutPEM([]Item{h.tenantItem()}), Back: true}
	other := &Installer{Root: h.root}
	var returnErr, uninstallErr, damagedErr error
	first := deliverWith(t.Context(), back, Switched, func() {
		returnErr = h.deliver(Order{Installer: other, Items: back.Items, Back: true}).Err
		_, uninstallErr = other.Uninstall(t.Context(), []Item{h.tenantItem()})
		_, damagedErr = other.DamagedCertificates(t.Context(), carryOverAllExcept([]Item{h.tenantItem()}, "verifier"))
	})
	for _, err := range []error{returnErr, uninstallErr, damagedErr} {
		if !errors.Is(err, ErrBusy) {
			t.Errorf("got %v", err)
		}
	}
	must.OK(t, first.Err)
}

// If the directory of an installed certificate set could change, Uninstall would restore the
// original files into the new directory, and leave stale entries at the old path.
func TestCertificateDirectoryChangeIsRejected(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	item.Files = Files{Combined: "web.pem"}
	h.mkdir("etc/web/omen")
	h.write("etc/web/omen/web.pem", string(item.Chain), 0o644)
	must.OK(t, h.renew(item))
	installedSet := h.installer.Set
	h.installer.Set.Folder = "/etc/web/other"
	before := h.listTree("etc")
	err := h.renew(item)
	_, uninstallErr := h.installer.Uninstall(t.Context(), []Item{item})
	if !errors.Is(err, ErrMoved) || !errors.Is(uninstallErr, ErrMoved) || !strings.Contains(errhint.Of(err), "/etc/web/omen") {
		t.Errorf("renewed: %v; uninstalled: %v", err, uninstallErr)
	}
	if diff := cmp.Diff(before, h.listTree("etc")); diff != "" {
		t.Errorf("/etc changed:\n%s", diff)
	}
	h.installer.Set = installedSet
	_, err = h.installer.Uninstall(t.Context(), []Item{item})
	must.OK(t, err)
	if content, err := os.ReadFile(h.path("etc/web/omen/web.pem")); err != nil || string(content) != string(item.Chain) {
		t.Errorf("as found: %q, %v", content, err)
	}
}

// crashingService is a fake controller for a service that starts successfully and exits half a
// second later.
type crashingService struct {
	service.Untouched
	exitAt *time.Time
}

func (s crashingService) Restart(context.Context) error {
	*s.exitAt = time.Now().Add(500 * time.Millisecond)
	return nil
}

func (s crashingService) Alive(context.Context) error {
	if time.Now().After(*s.exitAt) {
		return service.ErrNotRunning
	}
	return nil
}

func restartAndCheck(ctx context.Context, svc *managedService) error {
	if err := svc.controller.Restart(ctx); err != nil {
		return err
	}
	return checkStaysUp(ctx, svc)
}

// The original configuration of a service may no longer work, so a successful start command is not
// enough.
func TestCheckStaysUpDetectsEarlyExit(t *testing.T) {
	t.Parallel()
	testenv.Slow(t)
	for _, address := range []string{"", "127.0.0.1:1"} {
		svc := &managedService{address: address, controller: crashingService{exitAt: new(time.Time)}}
		if err := restartAndCheck(t.Context(), svc); !errors.Is(err, service.ErrNotRunning) {
			t.Errorf("at %q: %v", address, err)
		}
		svc.controller = service.Untouched{}
		if err := restartAndCheck(t.Context(), svc); err != nil {
			t.Errorf("one that runs, elsewhere than %q: %v", address, err)
		}
	}
}

// TestFailedUninstallLeavesCertificates checks that Keylime keeps the managed files for as long as
// its original directory cannot be restored.
func TestFailedUninstallLeavesCertificates(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	etc, items := h.snapshotWithModes("etc"), []Item{h.tenantItem()}
	must.OK(t, h.renew(items...))
	installed, original := h.snapshotWithModes(keylimeLiveDir), h.path("var/lib/omen-agent/keylime/gen-000000")
	must.OK(t, os.Rename(original, h.path("away")))
	if _, err := h.installer.Uninstall(t.Context(), items); err == nil {
		t.Fatal("uninstalled without the original")
	}
	if diff := cmp.Diff(installed, h.snapshotWithModes(keylimeLiveDir)); diff != "" {
		t.Errorf("the live directory changed:\n%s", diff)
	}
	must.OK(t, os.Rename(h.path("away"), original))
	_, err := h.installer.Uninstall(t.Context(), items)
	must.OK(t, err)
	h.checkUninstalled(etc)
}
