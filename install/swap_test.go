// SPDX-License-Identifier: Apache-2.0

package install

import (
	"fmt"
	"os"
	"runtime"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
)

// swapUntilStopped keeps exchanging two entries, as the owner of their parent can. It begins once the first entry
// is a directory.
func (h *testHost) swapUntilStopped(first, second string) (stop func()) {
	var isStopped atomic.Bool
	done := make(chan struct{})
	go func() {
		defer close(done)
		hasBegun := false
		for !isStopped.Load() {
			if hasBegun {
				_ = unix.Renameat2(unix.AT_FDCWD, h.path(first), unix.AT_FDCWD, h.path(second), unix.RENAME_EXCHANGE)
			} else if info, err := os.Lstat(h.path(first)); err == nil {
				hasBegun = info.IsDir()
			}
			runtime.Gosched()
		}
	}()
	return func() {
		isStopped.Store(true)
		<-done
	}
}

// The user keylime may own /etc/keylime, and then decides at any moment whether certs is a directory or a symlink.
func TestUninstallMovesNothingThroughSwappedSymlink(t *testing.T) {
	const attempts, entries = 10, 200
	for range attempts {
		h := newTestHost(t)
		h.mkdir("etc/only-root")
		must.OK(t, h.renew(h.tenantItem()))
		for i := range entries { // the uninstallation moves a symlink, and does not copy it
			must.OK(t, os.Symlink("target", h.path(fmt.Sprint(keylimeLiveDir, "/entry", i))))
		}
		must.OK(t, os.Symlink("../only-root", h.path("etc/keylime/link")))
		stop := h.swapUntilStopped("etc/keylime/certs", "etc/keylime/link")
		_, err := h.installer.Uninstall(t.Context(), []Item{h.tenantItem()})
		stop()
		if moved := h.listDir("etc/only-root"); len(moved) > 0 {
			t.Fatalf("the uninstallation has moved %d entries through the symlink, and returned %v", len(moved), err)
		}
	}
}
