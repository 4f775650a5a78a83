// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
	"golang.org/x/sys/unix"
)

// newIdleSocket returns the path of a unix socket that listens but never responds.
func newIdleSocket(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "tpm") // the path of t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket := filepath.Join(dir, "tpm")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return socket
}

// runWithTimeout fails the test if fn does not return within ten seconds.
func runWithTimeout(t *testing.T, fn func()) {
	t.Helper()
	done := make(chan struct{})
	go func() { fn(); close(done) }()
	select {
	case <-done:
	case <-time.After(10 * time.Second):
		t.Fatal("timed out")
	}
}

func TestHandleTrackerPersistsHandles(t *testing.T) {
	socket := newIdleSocket(t)
	if err := os.WriteFile(lockPath(socket), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	tracker, orphans := openHandleTracker("unix:" + socket)
	if len(orphans) != 0 {
		t.Errorf("%x on a new list", orphans)
	}
	tracker.handles = []tpm2.TPMHandle{0x80000000, 0x02000001}
	tracker.write()
	if _, orphans = openHandleTracker("unix:" + socket); !slices.Equal(orphans, tracker.handles) {
		t.Errorf("%x, not %x", orphans, tracker.handles)
	}
	tracker.removeAndWrite(tracker.handles)
	if _, orphans = openHandleTracker("unix:" + socket); len(orphans) != 0 {
		t.Errorf("%x are still on the list", orphans)
	}
}

// An attacker who can write to the socket's directory could replace the lock file with a FIFO. The
// tracker must neither block on it nor write to it, even while this process holds it open for the
// lock.
func TestHandleTrackerDoesNotBlockOnFIFO(t *testing.T) {
	socket := newIdleSocket(t)
	if err := unix.Mkfifo(lockPath(socket), 0o600); err != nil {
		t.Fatal(err)
	}
	check := func() {
		runWithTimeout(t, func() {
			tracker, orphans := openHandleTracker("unix:" + socket)
			if len(orphans) != 0 {
				t.Errorf("%x from a pipe", orphans)
			}
			tracker.handles = []tpm2.TPMHandle{0x80000000}
			tracker.write()
		})
	}
	check()
	fifo, err := os.OpenFile(lockPath(socket), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer fifo.Close()
	check()
	if err := fifo.SetReadDeadline(time.Now().Add(100 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	if n, err := fifo.Read(make([]byte, 1)); n != 0 {
		t.Errorf("the list was written into a pipe (%v)", err)
	}
}

// The tracker must not overwrite another file through a hard link or symlink at the lock file's
// path.
func TestHandleTrackerDoesNotWriteThroughLinks(t *testing.T) {
	for name, makeLink := range map[string]func(old, new string) error{"hard link": os.Link, "link": os.Symlink} {
		socket := newIdleSocket(t)
		target := socket + ".other"
		if err := os.WriteFile(target, []byte("text"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := makeLink(target, lockPath(socket)); err != nil {
			t.Fatal(err)
		}
		tracker, _ := openHandleTracker("unix:" + socket)
		tracker.handles = []tpm2.TPMHandle{0x80000000}
		tracker.write()
		if data, err := os.ReadFile(target); err != nil || string(data) != "text" {
			t.Errorf("%s: %q, %v", name, data, err)
		}
	}
}
