// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

// writeManualSetup fills /etc/keylime/certs like a manual Keylime setup: root owns all files, and
// the CA file lacks the root certificate.
func (h *testHost) writeManualSetup() {
	h.t.Helper()
	for _, name := range []string{"verifier", "registrar"} {
		chain, key := h.ca.Issue(h.t, testca.LeafOptions{Name: name + ".keylime.test", Usages: append(testca.ServerUsage(), testca.ClientUsage()...)})
		leaf, _, _ := strings.Cut(string(chain), "-----END CERTIFICATE-----")
		h.write("etc/keylime/certs/"+name+".crt", leaf+"-----END CERTIFICATE-----", 0o644)
		h.write("etc/keylime/certs/"+name+".key", string(key), 0o600)
	}
	h.write("etc/keylime/certs/ca.crt", string(h.ca.IntermediatePEM), 0o644)
}

// dirContents returns the files below dir, keyed by relative path and excluding the manifest.
func (h *testHost) dirContents(dir string) map[string]string {
	contents := map[string]string{}
	for path, content := range h.snapshot(dir) {
		contents[strings.TrimPrefix(path, h.path(dir))] = content
	}
	delete(contents, "/"+generation.ManifestName)
	return contents
}

func (h *testHost) checkAdopted(original map[string]string) {
	h.t.Helper()
	if diff := cmp.Diff(original, h.dirContents("var/lib/omen-agent/keylime/gen-000000")); diff != "" {
		h.t.Errorf("generation 0 is not what was there:\n%s", diff)
	}
	if target, err := os.Readlink(h.path("etc/keylime/certs")); err != nil || target != keylime.LiveDir {
		h.t.Errorf("link: %q, %v", target, err)
	}
	left, err := filepath.Glob(h.path("etc/keylime/.certs*"))
	if err != nil || len(left) > 0 {
		h.t.Errorf("left: %v, %v", left, err)
	}
	if h.servedSerial(keylime.Verifier) != h.installedSerial("verifier") {
		h.t.Error("the new certificate is not served")
	}
}

func TestOriginalDirectoryBecomesGenerationZero(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	before := h.dirContents("etc/keylime/certs")
	h.write("etc/keylime/certs/site-ca.pem", string(h.ca.RootPEM), 0o644)
	before["/site-ca.pem"] = string(h.ca.RootPEM)
	must.OK(t, h.renew(h.allItems()...))
	h.checkAdopted(before)
	if h.read(keylimeLiveDir+"/site-ca.pem") != string(h.ca.RootPEM) {
		t.Error("an unmanaged file was removed")
	}
	if mode, uid := h.modeAndOwner("var/lib/omen-agent/keylime/gen-000000/verifier.key"); mode != 0o600 || uid != 0 {
		t.Errorf("key of generation 0: %o of %d", mode, uid)
	}
}

func TestFailedFirstInstallRollsBackToOriginalFiles(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	before := h.dirContents("etc/keylime/certs")
	items := h.allItems()
	h.addVerifierArgsOnce(items, "-cert", "/nonexistent")
	if err := h.renew(items...); err == nil {
		t.Fatal("accepted")
	}
	if diff := cmp.Diff(before, h.dirContents("var/lib/omen-agent/keylime/gen-000000")); diff != "" {
		t.Errorf("generation 0:\n%s", diff)
	}
	if got, err := h.installer.Current(); err != nil || got.Generation != 0 {
		t.Errorf("current: %+v, %v", got, err)
	}
	must.OK(t, h.renew(h.allItems()...))
	h.checkAdopted(before)
}

// TestAdoptionKeepsUnrelatedFiles checks that adoption preserves the other files in a manually
// managed directory, such as notes, an OpenSSL serial file and editor backups.
func TestAdoptionKeepsUnrelatedFiles(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	for name, content := range map[string]string{"notes.txt": "remember the milk", "ca.srl": "01\n", ".verifier.crt.swp": "b0VIM 9\x00", "verifier.crt~": string(h.ca.RootPEM)} {
		h.write("etc/keylime/certs/"+name, content, 0o600)
	}
	before := h.dirContents("etc/keylime/certs")
	must.OK(t, h.renew(h.tenantItem()))
	if h.read("etc/ssl/omen/keylime/notes.txt") != "remember the milk" {
		t.Error("the notes are lost")
	}
	_, err := h.installer.Uninstall(t.Context(), []Item{h.tenantItem()})
	must.OK(t, err)
	if diff := cmp.Diff(before, h.dirContents("etc/keylime/certs")); diff != "" {
		t.Errorf("the directory was not restored:\n%s", diff)
	}
}

func TestAdoptionRejectsUnsafeDirectory(t *testing.T) {
	for name, mutate := range map[string]func(h *testHost){
		"file of an unrelated user": func(h *testHost) { h.chown("etc/keylime/certs/verifier.crt", 12345) },
		"symlink":                   func(h *testHost) { must.OK(h.t, os.Symlink("/etc/shadow", h.path("etc/keylime/certs/x.pem"))) },
		"hard link": func(h *testHost) {
			must.OK(h.t, os.Link(h.path("etc/keylime/certs/verifier.key"), h.path("etc/keylime/verifier.key")))
		},
		"directory": func(h *testHost) { h.mkdir("etc/keylime/certs/old") },
		"too large": func(h *testHost) { h.write("etc/keylime/certs/x.pem", strings.Repeat("#", keypair.MaxFile+1), 0o600) },
		"empty":     func(h *testHost) { h.write("etc/keylime/certs/verifier.crt.new", "", 0o600) },
		"bad PEM": func(h *testHost) {
			h.write("etc/keylime/certs/x.crt", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", 0o600)
		},
		"reserved suffix .sealed": func(h *testHost) {
			h.write("etc/keylime/certs/verifier.sealed", "-----BEGIN X-----\nAAAA\n-----END X-----\n", 0o600)
		},
		"reserved suffix .forms": func(h *testHost) {
			h.write("etc/keylime/certs/verifier.forms", "-----BEGIN X-----\nAAAA\n-----END X-----\n", 0o600)
		},
		"too many":      func(h *testHost) { h.writeTooManyFiles() },
		"named pipe":    func(h *testHost) { nstest.Run(h.t, "mkfifo", h.path("etc/keylime/certs/pipe")) },
		"service's own": func(h *testHost) { h.chown("etc/keylime/certs/verifier.key", 4712) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.writeManualSetup()
			mutate(h)
			before := h.listTree("etc")
			err := h.renew(h.tenantItem())
			if !errors.Is(err, ErrNotAdoptable) || errhint.Of(err) == "" {
				t.Fatalf("got %v, hint %q", err, errhint.Of(err))
			}
			t.Log(err)
			if diff := cmp.Diff(before, h.listTree("etc")); diff != "" {
				t.Errorf("/etc changed:\n%s", diff)
			}
			if left := h.listTree("var/lib/omen-agent/keylime"); len(left) != 1 {
				t.Errorf("left: %v", left)
			}
		})
	}
}

func (h *testHost) writeTooManyFiles() {
	for i := range record.MaxFiles {
		h.write("etc/keylime/certs/"+strings.Repeat("x", i/26+1)+string(rune('a'+i%26)), "x", 0o600)
	}
}

// listTree returns the paths and file types below dir, without opening any file.
func (h *testHost) listTree(dir string) []string {
	h.t.Helper()
	var names []string
	must.OK(h.t, filepath.WalkDir(h.path(dir), func(path string, entry os.DirEntry, err error) error {
		names = append(names, path+" "+entry.Type().String())
		return err
	}))
	return names
}

func TestAdoptionRestoresConcurrentlyModifiedDirectory(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	hs, c := h.planInstall()
	h.write("etc/keylime/certs/verifier.crt", string(h.ca.RootPEM), 0o644)
	before := h.dirContents("etc/keylime/certs")
	if err := c.apply(t.Context(), hs); !errors.Is(err, ErrNotAdoptable) {
		t.Errorf("got %v", err)
	}
	if diff := cmp.Diff(before, h.dirContents("etc/keylime/certs")); diff != "" {
		t.Errorf("the directory was not restored:\n%s", diff)
	}
	must.OK(t, h.renew(h.allItems()...))
	h.checkAdopted(before)
}

// planInstall prepares and plans an installation, and stops before applying it. Without items, it
// uses allItems.
func (h *testHost) planInstall(items ...Item) (*hostState, *change) {
	h.t.Helper()
	if len(items) == 0 {
		items = h.allItems()
	}
	hs := newHostState(h.installer)
	h.t.Cleanup(hs.close)
	must.OK(h.t, hs.prepare(h.t.Context(), items))
	c, err := planChange(h.t.Context(), hs, false, nil)
	must.OK(h.t, err)
	return hs, c
}

func TestAdoptionRecoversFromCrashBetweenRenames(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	before := h.dirContents("etc/keylime/certs")
	must.OK(t, os.Rename(h.path("etc/keylime/certs"), h.path("etc/keylime/.certs.omen-old")))
	must.OK(t, h.renew(h.allItems()...))
	h.checkAdopted(before)
}

// newTmpfs mounts a new tmpfs in the test's mount namespace and returns its path.
func newTmpfs(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	nstest.Mount(t, "tmpfs", root, "tmpfs", 0, "mode=0755,size=256m")
	for dir := filepath.Dir(root); dir != "/tmp" && dir != "/"; dir = filepath.Dir(dir) {
		must.OK(t, os.Chmod(dir, 0o755))
	}
	return root
}
