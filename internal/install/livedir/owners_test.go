// SPDX-License-Identifier: Apache-2.0

package livedir

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/errhint"
)

// withoutChownCapability runs fn on a thread without CAP_CHOWN. chown(2) then fails with EPERM, as
// on a file system that does not store owners.
func withoutChownCapability(t *testing.T, fn func() error) error {
	t.Helper()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the modified thread exits with the goroutine
		header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
		var data [2]unix.CapUserData
		err := unix.Capget(&header, &data[0])
		data[0].Effective &^= 1 << unix.CAP_CHOWN
		if err == nil {
			err = unix.Capset(&header, &data[0])
		}
		if err == nil {
			err = fn()
		}
		done <- err
	}()
	return <-done
}

// The error must have a hint, and Stage must leave no files behind.
func TestStageExplainsUnsupportedChown(t *testing.T) {
	fx := newFixture(t) // already contains the operator's notes.txt
	key := testFile("web.key", "1")
	key.UID = aclUID
	err := withoutChownCapability(t, func() error { return fx.dir.Stage([]File{key}, nil) })
	if err == nil || !strings.Contains(err.Error(), "does not store file owners") || !strings.Contains(errhint.Of(err), "on a local disk") {
		t.Errorf("%v, hint %q", err, errhint.Of(err))
	}
	if entries, err := os.ReadDir(fx.path); err != nil || len(entries) != 1 {
		t.Errorf("leftover files: %v, %v", entries, err)
	}
}
