// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

// useLegacyLayout converts the installed set to the layout of omen-agent v0.1, in which its path is
// a symlink into the store.
func (h *testHost) useLegacyLayout() {
	h.t.Helper()
	set := h.installer.config().Set
	must.OK(h.t, os.RemoveAll(h.path(set.liveDir())))
	must.OK(h.t, os.RemoveAll(h.path(set.Folder)))
	must.OK(h.t, os.Symlink("/var/lib/omen-agent/"+set.Name+"/current", h.path(set.Folder)))
}

// checkLiveDir checks that dir is a real directory with regular files that match the current
// generation, and that no staged files are left.
func (h *testHost) checkLiveDir(dir, certificate string) {
	h.t.Helper()
	info, err := os.Lstat(h.path(dir))
	if err != nil || !info.IsDir() {
		h.t.Fatalf("%s is not a directory: %v, %v", dir, info, err)
	}
	set := "var/lib/omen-agent/" + h.installer.config().Set.Name + "/current/"
	for _, name := range []string{certificate + ".crt", certificate + ".key", "ca.crt"} {
		file, err := os.Lstat(h.path(dir + "/" + name))
		if err != nil || !file.Mode().IsRegular() || h.read(dir+"/"+name) != h.read(set+name) {
			h.t.Errorf("%s: %v, %v, or not of the current set", name, file, err)
		}
	}
	if _, err := os.Lstat(h.path(dir + "/" + livedir.StagingName)); err == nil {
		h.t.Error("the staging directory was not removed")
	}
}

// TestRenewalMigratesLegacyLayout checks that a renewal replaces the symlink of v0.1 with a live
// directory. The old layout must not be reported as damage, and Uninstall must be able to remove
// it.
func TestRenewalMigratesLegacyLayout(t *testing.T) {
	for name, tc := range map[string]struct {
		items func(h *testHost) []Item
		dir   string
	}{
		"Keylime": {func(h *testHost) []Item { return []Item{h.item("tenant", keylime.Tenant)} }, keylime.LiveDir},
		"general": {func(h *testHost) []Item { return []Item{h.webItem()} }, "/etc/web/omen"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			items := tc.items(h)
			etc := h.snapshotWithModes("etc")
			must.OK(t, h.renew(items...))
			h.useLegacyLayout()
			if damage := must.Get(h.installer.Current())(t).Damage; len(damage) > 0 {
				t.Errorf("damage: %v", damage)
			}
			must.OK(t, h.renew(tc.items(h)...))
			h.checkLiveDir(tc.dir, items[0].Name)
			must.OK(t, h.installPrevious(items...)) // return to the generation from before the migration
			h.checkLiveDir(tc.dir, items[0].Name)
			h.useLegacyLayout()
			if _, err := h.installer.Uninstall(t.Context(), items); err != nil {
				t.Fatal(err)
			}
			h.checkUninstalled(etc)
		})
	}
}

// TestInstallReplacesOnlyItsOwnFiles checks that an installation into an existing directory leaves
// unrelated files alone, and that Uninstall restores the replaced files.
func TestInstallReplacesOnlyItsOwnFiles(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	item.Files.Combined = "site.pem"
	h.write("etc/web/omen/site.pem", "original content, not PEM", 0o664)
	h.chown("etc/web/omen/site.pem", serviceUID)
	h.write("etc/web/omen/conf/more", "file in a subdirectory", 0o644)
	must.OK(t, os.Symlink("site.pem", h.path("etc/web/omen/link")))
	etc := h.snapshotWithModes("etc")
	for range 3 {
		must.OK(t, h.renew(item))
	}
	h.checkLiveDir("/etc/web/omen", "web")
	if got := h.read("etc/web/omen/site.pem"); got != string(item.Key)+string(item.Chain) {
		t.Errorf("site.pem: %q", got)
	}
	h.write("etc/web/omen/later.pem", "put there later", 0o644)
	item.Files.Leaf = "later.pem"
	must.OK(t, h.renew(item))
	h.checkCopies("put there later")
	h.remove("var/lib/omen-agent/replaced.d")
	_, err := h.installer.Uninstall(t.Context(), []Item{item})
	must.OK(t, err)
	h.checkUninstalled(etc)
}

// TestStaysStopped checks which stopped services an installation starts, depending on their state
// before it.
func TestStaysStopped(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.item("registrar", keylime.Registrar)))
	hs, _ := h.planInstall(h.item("registrar", keylime.Registrar))
	running := hs.services[0]
	for _, tc := range []struct {
		name             string
		status           service.Status
		firstCertificate bool // whether this is the service's first certificate
		interrupted      bool // whether an earlier installation was interrupted
		wantStopped      bool
	}{
		{"runs", service.Status{Activity: service.Running}, false, false, false},
		{"waits for its next start", service.Status{Activity: service.Starting}, false, false, false},
		{"stopped", service.Status{Activity: service.Stopped, Enabled: true}, false, false, true},
		{"stopped and disabled", service.Status{Activity: service.Stopped}, false, false, true},
		{"failed", service.Status{Activity: service.Failed, Enabled: true}, false, false, false},
		{"failed and disabled", service.Status{Activity: service.Failed}, false, false, true},
		{"never had a certificate", service.Status{Activity: service.Stopped}, true, false, false},
		{"stopped in the middle of an installation", service.Status{Activity: service.Stopped}, false, true, false},
	} {
		state, svc := *hs, *running
		svc.controller, svc.initialState.status = service.Untouched{What: "a unit"}, tc.status
		if tc.firstCertificate {
			state.current.files = nil
		}
		if tc.interrupted {
			state.journal = &record.Journal{Services: []string{keylime.Registrar}}
		}
		if got := state.staysStopped(&svc); got != tc.wantStopped {
			t.Errorf("%s: stays %v", tc.name, got)
		}
	}
	running.initialState.status = service.Status{Activity: service.Stopped}
	if hs.staysStopped(running) {
		t.Error("a service with a start command is left stopped")
	}
}

// A logTrigger calls act for each log line that contains text.
type logTrigger struct {
	text string
	act  func()
}

func (l logTrigger) Write(line []byte) (int, error) {
	if strings.Contains(string(line), l.text) {
		l.act()
	}
	return len(line), nil
}

// TestRestartDownServicesAfterRollback checks that services that do not come back after a
// rollback are listed as down, and that RestartDownServices starts them later.
func TestRestartDownServicesAfterRollback(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	must.OK(t, h.renew(h.allItems()...))
	items := h.allItems()
	h.addVerifierArgsOnce(items, "-cert", "/nonexistent")
	// No service can be started once the rollback has begun.
	h.installer.Log = slog.New(slog.NewTextHandler(logTrigger{"rolled back", func() { must.OK(t, os.Chmod(h.path("opt/standin"), 0o644)) }}, nil))
	d := h.deliver(h.order(items...))
	if d.Stage != Restarting || !errors.Is(d.Err, service.ErrNotRunning) || d.RolledBack || !strings.Contains(d.Err.Error(), "did not start again") {
		t.Fatalf("got %+v", d)
	}
	h.installer.Log = nil
	current, err := h.installer.Current()
	if err != nil || current.Generation != 1 || !cmp.Equal(current.Down, []string{keylime.Registrar, keylime.Verifier}) {
		t.Fatalf("%+v, %v", current, err)
	}
	if errs := h.installer.RestartDownServices(t.Context(), h.allItems()); len(errs) == 0 {
		t.Error("no error although the service cannot start")
	}
	must.OK(t, os.Chmod(h.path("opt/standin"), 0o755))
	if errs := h.installer.RestartDownServices(t.Context(), h.allItems()); len(errs) > 0 {
		t.Fatalf("%v", errs)
	}
	if current, err = h.installer.Current(); err != nil || len(current.Down) > 0 || current.Unproven {
		t.Errorf("%+v, %v", current, err)
	}
	if h.servedSerial(keylime.Verifier) != h.installedSerial("verifier") {
		t.Error("the verifier does not serve what is installed")
	}
}

// TestRenewalRepairsLiveDirectoryFromStore checks that damage to the live directory does not
// require new certificates, because the stored copy is intact.
func TestRenewalRepairsLiveDirectoryFromStore(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.allItems()...))
	h.write(keylimeLiveDir+"/tenant.crt", "x", 0o644)
	must.OK(t, os.Remove(h.path(keylimeLiveDir+"/ca.crt")))
	damage := must.Get(h.installer.Current())(t).Damage
	if len(damage) != 2 {
		t.Fatal(damage)
	}
	must.OK(t, h.renew(carryOverAllExcept(h.allItems(), "registrar")...))
	h.checkLiveDir(keylimeLiveDir, "tenant")
	if left, err := filepath.Glob(h.path(keylimeLiveDir + "/.*")); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// After the state directory is lost, the symlink to a sealed key remains in the live directory. A
// renewal must not mistake that symlink for an original file.
func TestRenewalAfterStateDirectoryLoss(t *testing.T) {
	h := newTestHost(t)
	h.installer.Open = fakeUnseal
	must.OK(t, h.renew(withSealedKey(h.webItem())))
	must.OK(t, os.RemoveAll(h.path("var/lib/omen-agent")))
	item := withSealedKey(h.webItem())
	must.OK(t, h.renew(item))
	plain, err := os.Readlink(h.path("etc/web/omen/web.key"))
	if err != nil || h.read(plain) != string(item.Key) {
		t.Errorf("%q, %v: not the new key", plain, err)
	}
}
