// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestRootsReportsUnreadableFile(t *testing.T) {
	h := newFakeHost(t, localCADir+"/theirs.crt", updateCommand)
	root := newRoot(t)
	if err := os.Symlink("/proc/self/mem", h.path(h.File(root))); err != nil { // reading it fails with EIO
		t.Fatal(err)
	}
	if _, err := h.Roots(); !errors.Is(err, syscall.EIO) {
		t.Errorf("Roots: %v", err)
	}
	h.checkSync(updateCommand, root)
}

func TestSyncKeepsJournalIfStoreIsUnreadable(t *testing.T) {
	h := newFakeHost(t, "/usr/local/share/other", updateCommand)
	must.OK(t, os.Symlink(h.path(localCADir), h.path(localCADir)))
	h.pending = []string{fileName(newRoot(t))}
	if err := h.Sync(t.Context(), nil, h); !errors.Is(err, syscall.ELOOP) || len(h.pending) == 0 {
		t.Errorf("Keep: %v, pending %v", err, h.pending)
	}
	if _, err := h.Roots(); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("Roots: %v", err)
	}
}
