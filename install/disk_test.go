// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/errhint"
)

// fillFileSystem writes to the file at path until its file system is full.
func fillFileSystem(t *testing.T, path string) {
	t.Helper()
	file, err := os.Create(path)
	must.OK(t, err)
	block := bytes.Repeat([]byte("x"), 4096)
	for err == nil {
		_, err = file.Write(block)
	}
	file.Close()
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
}

func TestFullDiskLeavesOldCertificateInPlace(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newTestHostIn(t, newTmpfs(t))
	h.mkdir("var/lib/omen-agent")
	nstest.Mount(t, "tmpfs", h.path("var/lib/omen-agent"), "tmpfs", 0, "mode=0711,size=256k")
	must.OK(t, h.renew(h.allItems()...))
	h.restoreManualSetup()
	before, verifier := h.snapshot("etc"), h.servedSerial(keylime.Verifier)
	fillFileSystem(t, h.path("var/lib/omen-agent/filler"))

	err := h.renew(h.allItems()...)
	if !errors.Is(err, syscall.ENOSPC) || !strings.Contains(errhint.Of(err), "free some space") {
		t.Fatalf("got %v", err)
	}
	t.Log(err)
	if diff := cmp.Diff(before, h.snapshot("etc")); diff != "" {
		t.Errorf("/etc changed:\n%s", diff)
	}
	if h.servedSerial(keylime.Verifier) != verifier || h.installedSerial("verifier") != verifier {
		t.Error("the old certificate is not served any more")
	}
	must.OK(t, os.Remove(h.path("var/lib/omen-agent/filler")))
	must.OK(t, h.renew(h.allItems()...))
	if h.servedSerial(keylime.Verifier) == verifier {
		t.Error("not renewed when there is room again")
	}
}

// restoreManualSetup replaces Keylime's symlink with a manually managed directory, so that the next
// installation has to adopt it.
func (h *testHost) restoreManualSetup() {
	must.OK(h.t, os.Remove(h.path("etc/keylime/certs")))
	h.writeManualSetup()
}

func TestReadOnlyDiskLeavesOldCertificateInPlace(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newTestHostIn(t, newTmpfs(t))
	must.OK(t, h.renew(h.allItems()...))
	verifier := h.servedSerial(keylime.Verifier)
	for _, dir := range []string{"var/lib/omen-agent", "etc/keylime"} {
		path := h.path(dir)
		must.OK(t, syscall.Mount(path, path, "", syscall.MS_BIND, ""))
		must.OK(t, syscall.Mount("", path, "", syscall.MS_BIND|syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))
		items := h.allItems()
		items[0].Name = "verifier2" // renaming the certificate also changes the drop-ins
		err := h.renew(items...)
		if !errors.Is(err, syscall.EROFS) || errhint.Of(err) == "" {
			t.Fatalf("%s: got %v", dir, err)
		}
		t.Log(err)
		must.OK(t, syscall.Unmount(path, syscall.MNT_DETACH))
		if got := h.installedSerial("verifier"); got != verifier || h.servedSerial(keylime.Verifier) != verifier {
			t.Errorf("%s: the old certificate is not in place: %s", dir, got)
		}
	}
	must.OK(t, h.renew(h.allItems()...))
}

func TestGenerationNumberingEdgeCases(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.tenantItem()))
	for _, name := range []string{"gen-1", "gen-0000007", "gen-00000a", "keep"} {
		h.write("var/lib/omen-agent/keylime/"+name+"/file", "x", 0o600)
	}
	must.OK(t, h.renew(h.tenantItem()))
	for _, name := range []string{"gen-1", "gen-0000007", "gen-00000a", "keep"} {
		if _, err := os.Stat(h.path("var/lib/omen-agent/keylime/" + name + "/file")); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	h.mkdir("var/lib/omen-agent/keylime/gen-999999")
	must.OK(t, os.Remove(h.path(keylimeCurrentDir)))
	must.OK(t, os.Symlink("gen-999999", h.path(keylimeCurrentDir)))
	if err := h.renew(h.tenantItem()); err == nil || !strings.Contains(err.Error(), "used up") {
		t.Errorf("got %v", err)
	}
}

// TestPermissionErrorSuggestsRunningAsRoot checks that an unprivileged caller gets a permission
// error with a hint.
func TestPermissionErrorSuggestsRunningAsRoot(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.tenantItem()))
	must.OK(t, os.Chmod(h.path("etc/keylime"), 0o700))
	must.OK(t, os.Chmod(h.path("var/lib/omen-agent"), 0o700))
	runtime.LockOSThread() // the raw system call changes the UID of this thread only
	defer runtime.UnlockOSThread()
	setEUID := func(uid uintptr) {
		if _, _, errno := syscall.RawSyscall(syscall.SYS_SETRESUID, ^uintptr(0), uid, ^uintptr(0)); errno != 0 {
			t.Fatal(errno)
		}
	}
	setEUID(serviceUID)
	installErr := h.renew(h.tenantItem())
	findings := h.installer.Verify(t.Context(), []Item{h.tenantItem()})
	_, uninstallErr := h.installer.Uninstall(t.Context(), []Item{h.tenantItem()})
	setEUID(0)
	for _, err := range []error{installErr, findings[0].Err, uninstallErr} {
		if !errors.Is(err, fs.ErrPermission) || errors.Is(err, ErrNotInstalled) || errhint.Of(err) != "run the command as root" {
			t.Errorf("%v; hint %q", err, errhint.Of(err))
		}
	}
}
