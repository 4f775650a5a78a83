// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
)

// createUnreadableFile creates a file whose reads fail with EIO.
func (h *testHost) createUnreadableFile(name string) {
	h.t.Helper()
	must.OK(h.t, os.MkdirAll(filepath.Dir(h.path(name)), 0o755))
	must.OK(h.t, os.Symlink("/proc/self/mem", h.path(name)))
}

// createSymlinkLoop creates a symlink to itself, so that every access fails with ELOOP.
func (h *testHost) createSymlinkLoop(name string) {
	h.t.Helper()
	must.OK(h.t, os.Symlink(h.path(name), h.path(name)))
}

func TestUnreadableFileIsNotReportedAsOK(t *testing.T) {
	const eio, eloop = "input/output error", "too many levels of symbolic links"
	t.Run("memory", func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.setCertificate("tenant", "profile = \"keylime-tenant\"\ncommon_name = \"tenant.keylime.test\"\nkey = \"sealed\"")
		h.createUnreadableFile("proc/swaps")
		h.wantResult("memory", Warning, eio)
	})
	t.Run("disk", func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.createSymlinkLoop("var/lib/omen-agent")
		h.wantResult("disk", Warning, eloop)
	})
	t.Run("spire-server", func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.createUnreadableFile("etc/spire/server.conf")
		h.wantResult("spire-server", Warning, eio)
	})
	t.Run("keylime-tmpfiles", func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.createUnreadableFile("usr/lib/tmpfiles.d/keylime.conf")
		h.createSymlinkLoop("etc/tmpfiles.d")
		h.wantResult("keylime-tmpfiles", Warning, eio)
		h.wantResult("keylime-tmpfiles", Warning, eloop)
	})
	t.Run("keylime-settings", func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.createSymlinkLoop("etc/keylime/tenant.conf.d")
		h.wantResult("keylime-settings", Warning, eloop)
	})
	t.Run("metrics-textfile", func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.extraTOML = "[metrics]\ntextfile = \"/var/lib/" + strings.Repeat("x", 255) + ".prom\"\n"
		h.wantResult("metrics-textfile", Warning, "file name too long")
	})
	t.Run("tpm-storage-root", func(t *testing.T) {
		h := newHostWithTPM(t)
		h.createUnreadableFile("var/lib/omen-agent/state/" + host.RootRecordName)
		h.wantResult("tpm-storage-root", Warning, eio)
	})
}

func TestMaskedTmpfilesConfigIsOK(t *testing.T) {
	h := newHostWithoutTPM(t)
	h.writeFile("usr/lib/tmpfiles.d/keylime.conf", "Z /var/lib/omen-agent 0400\n", 0o644)
	must.OK(t, os.MkdirAll(h.path("etc/tmpfiles.d"), 0o755))
	must.OK(t, os.Symlink("/dev/null", h.path("etc/tmpfiles.d/keylime.conf")))
	h.wantOK("keylime-tmpfiles")
}

func TestHolderCheckNeedsRoot(t *testing.T) {
	h := newHostWithoutTPM(t)
	h.tpm["device"] = quoted("/dev/tpm0")
	env := h.newDoctor().newCheckEnv()
	defer env.close()
	done := make(chan []Result)
	go func() {
		// Never unlock the thread. It then exits with the goroutine, so its changed UID cannot
		// affect other tests.
		runtime.LockOSThread()
		if _, _, errno := syscall.RawSyscall(syscall.SYS_SETRESUID, ^uintptr(0), 65534, ^uintptr(0)); errno != 0 {
			t.Error(errno)
		}
		done <- checkDeviceHolders(t.Context(), env)
	}()
	if results := <-done; results[0].Status != NotApplicable {
		t.Errorf("got %+v", results)
	}
}
