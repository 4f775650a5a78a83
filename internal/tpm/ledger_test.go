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

// newIdleSocket is a socket's path with nobody who answers.
func newIdleSocket(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "tpm") // t.TempDir is too long for a socket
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

// runWithTimeout fails the test where act waits for ever.
func runWithTimeout(t *testing.T, fn func()) {
	t.Helper()
	done := make(chan struct{})
	go func() { fn(); close(done) }()
	select {
	case <-done:
	case <-time.After(10 * time.Second):
		t.Fatal("it waits for ever")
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

// Whoever may write the socket's folder may put a pipe there: nobody is waited for,
// also not by a pipe that this process holds open itself, as the lock does.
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

// Nor is another file of root's written by a second name of it.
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
