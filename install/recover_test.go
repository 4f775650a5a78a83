// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"maps"
	"os"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

// runBootRecovery calls Unseal, as omen-agent does at boot before the services start.
func (h *testHost) runBootRecovery() {
	h.t.Helper()
	if _, err := h.installer.Unseal(h.t.Context(), fakeUnseal); err != nil && !errors.Is(err, ErrNotInstalled) {
		h.t.Fatal(err)
	}
}

// TestRenewalCompletesInterruptedMigration interrupts the migration from the v0.1 layout before the
// symlinks to CA bundles are retargeted.
func TestRenewalCompletesInterruptedMigration(t *testing.T) {
	h := newTestHost(t)
	item := h.item("tenant", keylime.Tenant)
	item.Output.PEM = "/etc/trusted.pem"
	must.OK(t, h.renew(item))
	h.useLegacyLayout()
	oldDir := "/var/lib/omen-agent/keylime/current/"
	must.OK(t, os.Remove(h.path("etc/trusted.pem")))
	must.OK(t, os.Symlink(oldDir+"tenant.bundle.pem", h.path("etc/trusted.pem")))
	recordPath := "var/lib/omen-agent/keylime/found"
	h.write(recordPath, strings.ReplaceAll(h.read(recordPath), keylime.LiveDir+"/", oldDir), 0o600)
	hs, _ := h.planInstall(item)
	must.OK(t, migrateLiveDir(hs))
	must.OK(t, h.renew(item))
	if target, err := os.Readlink(h.path("etc/trusted.pem")); err != nil || target != keylime.LiveDir+"/tenant.bundle.pem" {
		t.Errorf("the CAs are at %s, %v", target, err)
	}
}

// A non-Keylime certificate set migrates from the v0.1 layout through a temporary directory next to
// its path. Recovery must remove that directory after a crash, and the next renewal must complete
// the migration.
func TestRecoveryRemovesTemporaryMigrationDirectory(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	h.useLegacyLayout()
	h.write("etc/web/.omen.omen/web.crt", h.read(webCurrentDir+"/web.crt"), 0o644)
	h.write("etc/web/.omen.omen/"+livedir.StagingName+"/new.web.key", "half", 0o600)
	must.OK(t, os.Chmod(h.path("etc/web/.omen.omen/"+livedir.StagingName), 0o700))
	h.runBootRecovery()
	if left, err := os.ReadDir(h.path("etc/web")); err != nil || len(left) != 1 {
		t.Errorf("after the boot: %v, %v", left, err)
	}
	must.OK(t, h.renew(h.webItem()))
	h.checkLiveDir("/etc/web/omen", "web")
	if left, err := os.ReadDir(h.path("etc/web")); err != nil || len(left) != 1 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// TestUninstallAfterCrashRestoresOriginalFiles crashes an installation after each possible number
// of replaced files.
func TestUninstallAfterCrashRestoresOriginalFiles(t *testing.T) {
	for _, priorRenewals := range []int{0, 1} {
		for replaced := range 5 {
			h := newTestHost(t)
			item := h.webItem()
			item.Files.Combined = "site.pem"
			h.write("etc/web/omen/site.pem", "original content", 0o664)
			h.write("etc/web/omen/conf/more", "file in a subdirectory", 0o644)
			etc := h.snapshotWithModes("etc")
			for range priorRenewals {
				must.OK(t, h.renew(item))
			}
			item.Files.Leaf = "leaf.pem"
			h.crashAfterReplacing(replaced, item)
			_, err := h.installer.Uninstall(t.Context(), []Item{item})
			must.OK(t, err)
			h.checkUninstalled(etc)
			if t.Failed() {
				t.Fatalf("%d prior renewals, %d files replaced", priorRenewals, replaced)
			}
		}
	}
}

// crashAfterReplacing starts an installation and abandons it after the given number of live files
// were replaced.
func (h *testHost) crashAfterReplacing(replaced int, item Item) {
	h.t.Helper()
	hs, c := h.planInstall(item)
	must.OK(h.t, hs.run(c.prepareLiveDir, c.storeGeneration, c.planFiles, c.stageFiles))
	defer c.liveDir.Close()
	must.OK(h.t, c.beginJournal(h.t.Context(), hs))
	files := hs.liveFiles(c.next)
	must.OK(h.t, c.liveDir.Switch(files[:min(replaced, len(files))], nil))
}

// makeGenerationUnreadable adds so many files to the first generation of the set "web" that the store refuses
// to read it.
func (h *testHost) makeGenerationUnreadable() {
	for n := range record.MaxFiles {
		h.write("var/lib/omen-agent/web/gen-000001/"+strconv.Itoa(n), "x", 0o600)
	}
}

// Only a rollback needs the files of the last verified generation.
func TestUnreadableVerifiedGenerationDoesNotBlockRenewal(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	h.installAndCrash(h.webItem())
	h.makeGenerationUnreadable()
	h.runBootRecovery()
	if err := h.failProbe(func() {}, h.webItem()).Err; !errors.Is(err, ErrRollbackImpossible) {
		t.Errorf("rolled back: %v", err)
	}
	must.OK(t, h.renew(h.webItem()))
}

// An unreadable generation must not be treated as a generation without files.
func TestUnreadableVerifiedGenerationIsNotRestored(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	item := h.webItem()
	item.Output.PEM = "/etc/trusted.pem" // forces the next installation to undo this change first
	h.installAndCrash(item)
	h.makeGenerationUnreadable()
	etc := h.snapshotWithModes("etc")
	if err := h.renew(item); err == nil || !maps.Equal(etc, h.snapshotWithModes("etc")) {
		t.Errorf("%v, with %v", err, h.listTree("etc"))
	}
}

// TestResumeKeepsOriginalFiles covers a store that has the original files but no verified
// generation.
func TestResumeKeepsOriginalFiles(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	h.write(webKeyPath, "original", 0o600)
	must.OK(t, h.renew(item))
	must.OK(t, os.RemoveAll(h.path("etc/web/omen")))
	must.OK(t, os.Remove(h.path(webCurrentDir)))
	item.Service = Service{Action: ActReload, Reload: []string{"/bin/true"}}
	hs, c := h.planInstall(item)
	must.OK(t, c.apply(t.Context(), hs))
	defer c.liveDir.Close()
	recordUpcomingReload(hs, c)
	if d, err := h.installer.Resume(t.Context(), []Item{item}, func(Stage) {}); err != nil || d == nil || d.Err != nil {
		t.Fatalf("%+v, %v", d, err)
	}
	if _, err := h.installer.Uninstall(t.Context(), []Item{item}); err != nil || h.read(webKeyPath) != "original" {
		t.Errorf("the original key was not restored: %v", err)
	}
}
