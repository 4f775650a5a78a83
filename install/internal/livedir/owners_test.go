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

// withoutChownCapability does something as on a file system that takes no owner: chown(2) is EPERM.
func withoutChownCapability(t *testing.T, fn func() error) error {
	t.Helper()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends without its right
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

// TestStageExplainsUnsupportedChown: what to do is said, and nothing is left there.
func TestStageExplainsUnsupportedChown(t *testing.T) {
	fx := newFixture(t) // with a file of people in it
	key := testFile("web.key", "1")
	key.UID = aclUID
	err := withoutChownCapability(t, func() error { return fx.dir.Stage([]File{key}, nil) })
	if err == nil || !strings.Contains(err.Error(), "does not keep owners") || !strings.Contains(errhint.Of(err), "a disk of this machine") {
		t.Errorf("%v, hint %q", err, errhint.Of(err))
	}
	if entries, err := os.ReadDir(fx.path); err != nil || len(entries) != 1 {
		t.Errorf("left: %v, %v", entries, err)
	}
}
