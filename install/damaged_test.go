// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

func TestSymlinksEscapingStoreAreMovedAside(t *testing.T) {
	for name, target := range map[string]string{"current": "../../../../outside", "gen-000001": "/outside"} {
		h := newTestHost(t)
		must.OK(t, h.renew(h.webItem()))
		h.write("outside/file", "kept", 0o644)
		before := h.snapshot("outside")
		must.OK(t, os.RemoveAll(h.path(webStoreDir+name)))
		must.OK(t, os.Symlink(target, h.path(webStoreDir+name)))
		if _, err := h.installer.State(nil); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: got %v, want ErrDamaged", name, err)
		}
		must.OK(t, h.renew(h.webItem()))
		if moved, err := os.Readlink(h.path(webStoreDir + name + ".bad")); moved != target {
			t.Errorf("%s was not moved aside: %v", name, err)
		}
		if diff := cmp.Diff(before, h.snapshot("outside")); diff != "" {
			t.Errorf("%s was followed:\n%s", name, diff)
		}
	}
}

func TestRollbackNeverInstallsDamagedGeneration(t *testing.T) {
	for _, lost := range []string{"gen-000001", "gen-000001/web.key"} {
		h := newTestHost(t)
		must.OK(t, h.renew(h.webItem()))
		must.OK(t, os.RemoveAll(h.path(webStoreDir+lost)))
		item := h.webItem()
		if err := h.failProbe(func() {}, item).Err; !errors.Is(err, ErrRollbackImpossible) {
			t.Errorf("%s: got %v, want ErrRollbackImpossible", lost, err)
		}
		if h.read("etc/web/omen/web.key") != string(item.Key) {
			t.Errorf("%s: the new key is gone", lost)
		}
	}
}

func TestUnsealRemovesPlaintextKeysRestoredFromBackup(t *testing.T) {
	h := newTestHost(t)
	h.installer.Open = fakeUnseal
	item := withSealedKey(h.webItem())
	must.OK(t, h.renew(item))
	for _, name := range []string{"current", "gen-000001/web.key"} {
		must.OK(t, os.Remove(h.path(webStoreDir+name)))
	}
	h.write(webStoreDir+"gen-000001/web.key", string(item.Key), 0o600)
	must.OK(t, os.CopyFS(h.path(webStoreDir+"current"), os.DirFS(h.path(webStoreDir+"gen-000001"))))
	h.reboot()
	if names, err := h.installer.Unseal(t.Context(), fakeUnseal); err != nil || len(names) != 1 {
		t.Errorf("unsealed %v: %v", names, err)
	}
	for name, content := range h.snapshot(webStoreDir) {
		if strings.Contains(content, "PRIVATE KEY") {
			t.Errorf("%s has the plaintext key", name)
		}
	}
}

func TestOnlyCorruptStateIsMovedAside(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	before := h.snapshot(webStoreDir)
	restore := nstest.FailReads(t, h.path(webStoreDir+record.OriginalName))
	checkEIO(t, "renewal", h.renew(h.webItem()))
	restore()
	if diff := cmp.Diff(before, h.snapshot(webStoreDir)); diff != "" {
		t.Errorf("after an I/O error:\n%s", diff)
	}

	h.write(webStoreDir+record.OriginalName, `{"version":2,"added":true}`, 0o600)
	before = h.snapshot(webStoreDir)
	if err := h.renew(h.webItem()); !errors.Is(err, record.ErrNewer) {
		t.Errorf("got %v, want ErrNewer", err)
	}
	if diff := cmp.Diff(before, h.snapshot(webStoreDir)); diff != "" {
		t.Errorf("with a newer record:\n%s", diff)
	}
}
