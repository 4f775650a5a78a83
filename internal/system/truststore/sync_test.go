// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"crypto/x509"
	"os"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/x509util"
)

type readOnlyJournal struct{ Journal }

func (readOnlyJournal) Note([]string) error { return syscall.EROFS }

func TestSyncKeepsTrustAfterFailedStep(t *testing.T) {
	root := newRoot(t)
	for name, breakStep := range map[string]func(*fakeHost) Journal{
		"journal":        func(h *fakeHost) Journal { return readOnlyJournal{h} },
		"lock":           func(h *fakeHost) Journal { h.write(lockFile+"/obstacle", nil); return h },
		"temporary file": func(h *fakeHost) Journal { h.write(localCADir+"/.omen-00000000.crt.new-1/obstacle", nil); return h },
		"other root":     func(h *fakeHost) Journal { h.write(localCADir+"/omen-00000000.crt/obstacle", nil); return h },
		"update command": func(h *fakeHost) Journal {
			must.OK(h.t, os.Remove(h.path(updateCommand)))
			must.OK(h.t, os.Symlink(h.path(updateCommand), h.path(updateCommand)))
			return h
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newFakeHost(t, localCADir+"/theirs.crt", updateCommand)
			h.checkSync(updateCommand, root)
			file := h.path(h.File(root))
			h.commands = nil
			if err := h.Sync(t.Context(), nil, breakStep(h)); err == nil || len(h.commands) > 0 {
				t.Errorf("got %v after the commands %q", err, h.commands)
			}
			if _, err := os.Stat(file); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestSyncRemovesOnlyItsOwnFiles(t *testing.T) {
	for name, wantKept := range map[string]bool{
		"omen-0123abcd.crt": false, ".omen-0123abcd.crt.new-1": false,
		"omen-0123abcd.crt.bak": true, "my-omen-0123abcd.crt": true, ".theirs.crt.new-1": true,
	} {
		h := newFakeHost(t, localCADir+"/"+name, updateCommand)
		must.OK(t, h.Sync(t.Context(), nil, h))
		if _, err := os.Stat(h.path(localCADir + "/" + name)); (err == nil) != wantKept || (len(h.commands) == 0) != wantKept {
			t.Errorf("%s: %v, commands %q", name, err, h.commands)
		}
	}
}

func TestSyncRemovesRootAppendedToManagedFile(t *testing.T) {
	h := newFakeHost(t, localCADir+"/theirs.crt", updateCommand)
	root := newRoot(t)
	h.write(h.File(root), x509util.EncodeCertificates([]*x509.Certificate{root, newRoot(t)}))
	h.checkSync(updateCommand, root)
}

func TestRootsOmitsFileWithAnotherRoot(t *testing.T) {
	h := newFakeHost(t, localCADir+"/theirs.crt", updateCommand)
	h.write(h.File(newRoot(t)), testca.NewRootOnly(t, "Other").RootPEM)
	if roots := must.Get(h.Roots())(t); len(roots) > 0 {
		t.Errorf("got %d roots", len(roots))
	}
}
