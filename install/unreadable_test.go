// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/errhint"
)

const webStoreDir = "var/lib/omen-agent/web/"

func checkEIO(t *testing.T, operation string, err error) {
	t.Helper()
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("%s: got %v, want EIO", operation, err)
	}
}

func TestUninstallFailsIfDirectoryIsMissing(t *testing.T) {
	for _, missing := range []string{"etc/web", "etc/web/omen"} {
		t.Run(missing, func(t *testing.T) {
			h := newTestHost(t)
			old := h.webItem()
			h.write("etc/web/omen/web.crt", string(old.Chain), 0o644)
			h.write("etc/web/omen/web.key", string(old.Key), 0o600)
			must.OK(t, h.renew(h.webItem()))
			items := []Item{h.webItem()}
			store := h.snapshot(webStoreDir)

			must.OK(t, os.Rename(h.path(missing), h.path("unmounted")))
			_, err := h.installer.Uninstall(t.Context(), items)
			if !strings.Contains(errhint.Of(err), "create the directory") {
				t.Fatalf("got %v", err)
			}
			if diff := cmp.Diff(store, h.snapshot(webStoreDir)); diff != "" {
				t.Errorf("the store has changed:\n%s", diff)
			}

			h.mkdir("etc/web/omen")
			_, err = h.installer.Uninstall(t.Context(), items)
			must.OK(t, err)
			if h.read("etc/web/omen/web.key") != string(old.Key) {
				t.Error("the original key was not restored")
			}
		})
	}
}

func TestUninstallWithNothingToRestore(t *testing.T) {
	h := newTestHost(t)
	h.mkdir("etc/web/omen")
	items := []Item{h.webItem()}
	must.OK(t, h.renew(items...))
	must.OK(t, os.RemoveAll(h.path("etc/web")))
	_, err := h.installer.Uninstall(t.Context(), items)
	must.OK(t, err)
	if _, err := os.Lstat(h.path(webStoreDir)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the store is left: %v", err)
	}
}

func TestUnreadableRecordIsAnError(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newTestHost(t)
	items := []Item{withSealedKey(h.webItem())}
	h.installer.Open = fakeUnseal
	must.OK(t, h.renew(items...))
	state := func() error { _, err := h.installer.State(nil); return err }
	resume := func() error { _, err := h.installer.Resume(t.Context(), items, func(Stage) {}); return err }
	repair := func() error { _, err := h.installer.Repair(); return err }
	for _, tc := range []struct {
		file string
		call func() error
	}{
		{unverifiedFile, state},
		{record.JournalName, resume},
		{generation.AccessName, repair},
		{"current/" + generation.ManifestName, state},
	} {
		h.write(webStoreDir+tc.file, "", 0o600)
		restore := nstest.FailReads(t, h.path(webStoreDir+tc.file))
		checkEIO(t, tc.file, tc.call())
		restore()
		must.OK(t, os.Remove(h.path(webStoreDir+tc.file)))
	}
}

// This test simulates an adoption without RENAME_EXCHANGE that was interrupted while it emptied the
// original directory. The stored generation has the only copy of the removed file.
func TestInterruptedAdoptionStopsAtUnreadableFile(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newTestHost(t)
	h.writeManualSetup()
	hs, c := h.planInstall(h.tenantItem())
	must.OK(t, storeOriginal(hs, *c.dirToAdopt.dirRecord, c.dirToAdopt.files))
	removed, remaining := c.dirToAdopt.files[0].Name, c.dirToAdopt.files[1].Name
	must.OK(t, os.Remove(h.path("etc/keylime/certs/"+removed)))

	restore := nstest.FailReads(t, h.path(keylimeCurrentDir+"/"+generation.ManifestName))
	_, err := readOriginalDir(hs)
	checkEIO(t, "manifest", err)
	restore()

	livePath := hs.location()
	must.OK(t, os.Symlink(livePath.Target, h.path("etc/keylime/"+livePath.TempLinkName())))
	nstest.FailReads(t, h.path("etc/keylime/certs/"+remaining))
	checkEIO(t, "file in the directory", livePath.ResumeTakeOver(c.dirToAdopt.files))
}

func TestRemoveLinksReportsUnreadableDirectory(t *testing.T) {
	h := newTestHost(t)
	link := record.Link{Path: "/etc/private/trusted.pem", Target: "/etc/ssl/omen/keylime/ca.crt"}
	h.mkdir("etc/private")
	must.OK(t, os.Symlink(link.Target, h.path(link.Path)))
	must.OK(t, os.Chmod(h.path("etc/private"), 0o700))
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread exits with the goroutine
		if err := syscall.Setfsuid(serviceUID); err != nil {
			t.Error(err)
		}
		done <- removeLinks(h.installer.config(), []record.Link{link})
	}()
	if err := <-done; !errors.Is(err, os.ErrPermission) {
		t.Errorf("got %v", err)
	}
}

// unresponsiveController is a fake controller whose service manager times out.
type unresponsiveController struct{ service.Controller }

func (unresponsiveController) Alive(context.Context) error { return context.DeadlineExceeded }

func TestUnknownServiceStateCountsAsRunning(t *testing.T) {
	h := newTestHost(t)
	hs, c := h.planInstall(h.allItems()...)
	verifier := serviceByProfile(hs.services, keylime.Verifier)
	verifier.controller = unresponsiveController{verifier.controller}
	must.OK(t, recordOriginal(t.Context(), hs, c))
	original := &record.Original{}
	must.OK(t, record.Read(hs.store.Dir, record.OriginalName, original))
	ran := map[string]bool{}
	for _, s := range original.Services {
		ran[s.Profile] = s.Ran
	}
	if diff := cmp.Diff(map[string]bool{keylime.Verifier: true, keylime.Registrar: false}, ran); diff != "" {
		t.Error(diff)
	}
}
