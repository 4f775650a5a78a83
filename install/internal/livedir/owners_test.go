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

// withoutOwners does something as on a file system that takes no owner: chown(2) is EPERM.
func withoutOwners(t *testing.T, do func() error) error {
	t.Helper()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends without its right
		head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
		var data [2]unix.CapUserData
		err := unix.Capget(&head, &data[0])
		data[0].Effective &^= 1 << unix.CAP_CHOWN
		if err == nil {
			err = unix.Capset(&head, &data[0])
		}
		if err == nil {
			err = do()
		}
		done <- err
	}()
	return <-done
}

// TestFolderWithoutOwners: what to do is said, and nothing is left there.
func TestFolderWithoutOwners(t *testing.T) {
	b := newBench(t) // with a file of people in it
	key := file("web.key", "1")
	key.UID = reader
	err := withoutOwners(t, func() error { return b.folder.Stage([]File{key}, nil) })
	if err == nil || !strings.Contains(err.Error(), "does not keep owners") || !strings.Contains(errhint.Of(err), "a disk of this machine") {
		t.Errorf("%v, hint %q", err, errhint.Of(err))
	}
	if left, err := os.ReadDir(b.path); err != nil || len(left) != 1 {
		t.Errorf("left: %v, %v", left, err)
	}
}
