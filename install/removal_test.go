// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"strconv"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	webLiveDir     = "etc/web/omen/"
	webOriginalDir = webStoreDir + "gen-000000/"
	originalKey    = "original key"
)

// newAdoptedHost returns a host on which the set "web" has replaced a key of the operator.
func newAdoptedHost(t *testing.T) *testHost {
	t.Helper()
	h := newTestHost(t)
	h.write(webKeyPath, originalKey, 0o600)
	must.OK(t, h.renew(h.webItem()))
	return h
}

func TestUninstallRestoresFilesUnlessCopyIsBeingDeleted(t *testing.T) {
	for name, tc := range map[string]struct {
		lost                    string
		noCurrent, wantRestored bool
	}{
		"manifest lost":         {webOriginalDir + generation.ManifestName, false, true},
		"no current generation": {webCurrentDir, true, true},
		"copy partly deleted":   {webOriginalDir + generation.ManifestName, true, false},
		"copy deleted":          {webOriginalDir, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			h := newAdoptedHost(t)
			hs := h.openState()
			h.remove(tc.lost)
			if tc.noCurrent {
				hs.current = snapshot{number: record.None}
			}
			must.OK(t, checkLostOriginal(hs))
			must.OK(t, new(Uninstalled).restoreOriginalFiles(hs))
			if restored := h.read(webKeyPath) == originalKey; restored != tc.wantRestored {
				t.Errorf("restored: %t", restored)
			}
		})
	}
}

func TestFailedUninstallKeepsStoreAndFiles(t *testing.T) {
	for name, damage := range map[string]func(*testHost){
		"original files lost": func(h *testHost) { h.remove(webOriginalDir) },
		"original files unreadable": func(h *testHost) {
			for n := range record.MaxFiles {
				h.write(webOriginalDir+strconv.Itoa(n), "x", 0o600)
			}
		},
		"file cannot be replaced":    func(h *testHost) { h.obstruct(webLiveDir + ".omen-next") },
		"leftover cannot be removed": func(h *testHost) { h.obstruct("etc/web/.omen.omen-found") },
	} {
		t.Run(name, func(t *testing.T) {
			h := newAdoptedHost(t)
			damage(h)
			_, err := h.installer.Uninstall(t.Context(), []Item{h.webItem()})
			checkFailed(t, err, true)
			h.checkExists(webCurrentDir+"/web.key", true)
			h.checkExists(webLiveDir+"web.crt", true)
		})
	}
}

func TestUninstallKeepsFilesThatSettingsStillUse(t *testing.T) {
	for _, interrupted := range []bool{false, true} {
		h := newTestHost(t)
		if interrupted {
			h.installAndCrash(h.tenantItem())
		} else {
			must.OK(t, h.renew(h.tenantItem()))
		}
		h.obstruct("etc/keylime/tenant.conf.d/" + keylime.DropInFile)
		_, err := h.installer.Uninstall(t.Context(), []Item{h.tenantItem()})
		checkFailed(t, err, true)
		h.checkExists(keylimeLiveDir+"/tenant.key", true)
	}
}

func TestUninstallNeedsParentOfOriginalKeylimeDirectory(t *testing.T) {
	for missing, wantKept := range map[string]bool{"etc/keylime": true, "etc/keylime/certs": false} {
		h := newTestHost(t)
		h.writeManualSetup()
		must.OK(t, h.renew(h.tenantItem()))
		h.remove(missing)
		_, err := h.installer.Uninstall(t.Context(), []Item{h.tenantItem()})
		checkFailed(t, err, wantKept)
		h.checkExists("var/lib/omen-agent/keylime/gen-000000", wantKept)
	}
}

func TestUninstallRemovesOnlyDirectoriesItCreated(t *testing.T) {
	for _, existing := range []string{"etc", "etc/web", "etc/web/omen"} {
		h := newTestHost(t)
		item := h.webItem()
		h.remove("etc/web")
		h.mkdir(existing)
		etc := h.snapshotWithModes("etc")
		must.OK(t, h.renew(item))
		must.Get(h.installer.Uninstall(t.Context(), []Item{item}))(t)
		h.checkUninstalled(etc)
	}
}

func TestUninstallAcceptsLossOfEmptyOriginalDirectory(t *testing.T) {
	h := newTestHost(t)
	h.mkdir(webLiveDir)
	must.OK(t, h.renew(h.webItem()))
	h.remove(webOriginalDir)
	must.Get(h.installer.Uninstall(t.Context(), []Item{h.webItem()}))(t)
	h.checkExists(webKeyPath, false)
}

func TestUninstallKeepsLockFileForOtherSets(t *testing.T) {
	for other, wantLock := range map[string]bool{"mail": true, "state": false} {
		h := newAdoptedHost(t)
		h.mkdir(DefaultStateDir + "/" + other)
		must.Get(h.installer.Uninstall(t.Context(), []Item{h.webItem()}))(t)
		h.checkExists(DefaultStateDir+"/"+lockFile, wantLock)
	}
}

func TestUninstallOfUnknownSetKeepsDirectory(t *testing.T) {
	h := newAdoptedHost(t)
	h.mkdir("etc/mail/omen")
	h.installer.Set = Set{Name: "mail", Folder: "/etc/mail/omen"}
	must.Get(h.installer.Uninstall(t.Context(), nil))(t)
	h.checkExists("etc/mail/omen", true)
}

func TestRecordOfOriginalStateIsRemovedLast(t *testing.T) {
	for obstacle, wantKept := range map[string]bool{"current": true, "gen-000001/web.key": true, "journal.bad": false} {
		h := newAdoptedHost(t)
		hs := h.openState()
		h.obstruct(webStoreDir + obstacle)
		checkFailed(t, removeStore(hs), wantKept)
		h.checkExists(webStoreDir+record.OriginalName, wantKept)
	}
}

func TestRemoveLinksKeepsOperatorsEntries(t *testing.T) {
	cfg := (&Installer{Root: t.TempDir()}).config()
	const target = keylime.LiveDir + "/tenant.bundle.pem"
	must.OK(t, os.Symlink(target, cfg.Root+"/managed"))
	must.OK(t, os.Symlink(cfg.legacyTarget()+"/tenant.bundle.pem", cfg.Root+"/legacy"))
	must.OK(t, os.Symlink("other.pem", cfg.Root+"/other"))
	must.OK(t, os.WriteFile(cfg.Root+"/file", nil, 0o600))
	for name, wantKept := range map[string]bool{"/managed": false, "/legacy": false, "/other": true, "/file": true, "/missing/link": false} {
		must.OK(t, removeLinks(cfg, []record.Link{{Path: name, Target: target}}))
		if _, err := os.Lstat(cfg.Root + name); (err == nil) != wantKept {
			t.Errorf("%s: %v, want it kept: %t", name, err, wantKept)
		}
	}
}

func TestRunningReloadCommandBlocksChanges(t *testing.T) {
	h := newAdoptedHost(t)
	// The command runs until the test closes the pipe.
	must.OK(t, syscall.Mkfifo(h.path("pipe"), 0o600))
	item := h.webItem()
	item.Service.Reload = []string{"/bin/cat", h.path("pipe")}
	done := make(chan error)
	go func() { done <- service.RunOutside(t.Context(), h.root, item.Service.Reload) }()
	wait.For(t, time.Minute, "the reload command", func() bool {
		return awaitReload(t.Context(), h.installer.config(), []Item{item}, 0) != nil
	})
	pipe := must.Get(os.OpenFile(h.path("pipe"), os.O_WRONLY, 0))(t)
	defer pipe.Close()
	key := h.read(webKeyPath)
	renewErr := h.renew(item)
	_, uninstallErr := h.installer.Uninstall(t.Context(), []Item{item})
	if !errors.Is(renewErr, ErrReloading) || !errors.Is(uninstallErr, ErrReloading) || h.read(webKeyPath) != key {
		t.Errorf("renewal: %v; uninstallation: %v", renewErr, uninstallErr)
	}
	must.OK(t, pipe.Close())
	must.OK(t, <-done)
	must.OK(t, h.renew(item))
}

func TestUninstallRestoresOnlyOperatorsDropIn(t *testing.T) {
	const dropIn = "etc/keylime/tenant.conf.d/" + keylime.DropInFile
	managed := keylime.DropIn{Profile: keylime.Profile{Component: "tenant"}}.Content()
	for content, wantKept := range map[string]bool{"[tenant]\n": true, string(managed): false} {
		h := newTestHost(t)
		h.write(dropIn, content, 0o644)
		for range 2 {
			must.OK(t, h.renew(h.tenantItem()))
		}
		must.Get(h.installer.Uninstall(t.Context(), []Item{h.tenantItem()}))(t)
		h.checkExists(dropIn, wantKept)
		if wantKept && h.read(dropIn) != content {
			t.Errorf("the drop-in contains %q", h.read(dropIn))
		}
	}
}

func TestUninstallRestoresOperatorsDropInIfManagedDropInIsGone(t *testing.T) {
	const dropIn = "etc/keylime/tenant.conf.d/" + keylime.DropInFile
	h := newTestHost(t)
	h.write(dropIn, "[tenant]\n", 0o644)
	must.OK(t, h.renew(h.tenantItem()))
	h.remove(dropIn)
	must.Get(h.installer.Uninstall(t.Context(), []Item{h.tenantItem()}))(t)
	h.checkContent(dropIn, "[tenant]\n")
}

func TestUninstallRestoresDropInWrittenAfterRollback(t *testing.T) {
	const dropIn = "etc/keylime/tenant.conf.d/" + keylime.DropInFile
	h := newTestHost(t)
	h.writeUsableManualSetup()
	must.OK(t, h.renew(h.tenantItem()))
	must.OK(t, h.installPrevious(h.tenantItem()))
	h.write(dropIn, "[tenant]\n", 0o644)
	must.OK(t, h.renew(h.tenantItem()))
	must.Get(h.installer.Uninstall(t.Context(), []Item{h.tenantItem()}))(t)
	h.checkExists(dropIn, true)
}

func TestUninstallKeepsSymlinkIfOriginalFilesAreUnreadable(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	must.OK(t, h.renew(h.tenantItem()))
	for n := range record.MaxFiles {
		h.write("var/lib/omen-agent/keylime/gen-000000/"+strconv.Itoa(n), "x", 0o600)
	}
	_, err := h.installer.Uninstall(t.Context(), []Item{h.tenantItem()})
	checkFailed(t, err, true)
	if _, err := os.Readlink(h.path(keylime.CertsDir)); err != nil {
		t.Error(err)
	}
}
