// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"maps"
	"os"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/record"
)

// boots does what comes before the services when the host starts.
func (h *host) boots() {
	h.t.Helper()
	if _, err := h.installer.Unseal(h.t.Context(), unseal); err != nil && !errors.Is(err, ErrNotInstalled) {
		h.t.Fatal(err)
	}
}

// TestMoveFromTheReleasedLayoutInterrupted: what was begun is brought to its end by the next
// renewal, links to CAs included, and nothing is left beside the folder.
func TestMoveFromTheReleasedLayoutInterrupted(t *testing.T) {
	h := newHost(t)
	item := h.item("tenant", keylime.Tenant)
	item.Output.PEM = "/etc/trusted.pem"
	h.must(h.renew(item))
	h.asReleased()
	old := "/var/lib/omen-agent/keylime/current/"
	h.must(os.Remove(h.path("etc/trusted.pem")))
	h.must(os.Symlink(old+"tenant.bundle.pem", h.path("etc/trusted.pem")))
	found := "var/lib/omen-agent/keylime/found"
	h.write(found, strings.ReplaceAll(h.read(found), keylime.LaidDir+"/", old), 0o600)
	f, _ := h.planned(item)
	h.must(migrateFolder(f))
	h.must(h.renew(item))
	if target, err := os.Readlink(h.path("etc/trusted.pem")); err != nil || target != keylime.LaidDir+"/tenant.bundle.pem" {
		t.Errorf("the CAs are at %s, %v", target, err)
	}
}

// TestFolderThatWaitedIsRemoved: a general set moves out of the layout of v0.1 by a folder
// beside its path, also when that was begun before.
func TestFolderThatWaitedIsRemoved(t *testing.T) {
	h := newHost(t)
	h.must(h.renew(h.web()))
	h.asReleased()
	h.write("etc/web/.omen.omen/web.crt", h.read(webSet+"/web.crt"), 0o644)
	h.write("etc/web/.omen.omen/"+livedir.NextName+"/new.web.key", "half", 0o600)
	h.must(os.Chmod(h.path("etc/web/.omen.omen/"+livedir.NextName), 0o700))
	h.boots()
	if left, err := os.ReadDir(h.path("etc/web")); err != nil || len(left) != 1 {
		t.Errorf("after the boot: %v, %v", left, err)
	}
	h.must(h.renew(h.web()))
	h.wantReal("/etc/web/omen", "web")
	if left, err := os.ReadDir(h.path("etc/web")); err != nil || len(left) != 1 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// TestUninstalledInTheMiddle: people have their folder as it was, wherever the installation
// before had ended.
func TestUninstalledInTheMiddle(t *testing.T) {
	for _, before := range []int{0, 1} {
		for turned := range 5 {
			h := newHost(t)
			item := h.web()
			item.Files.Combined = "site.pem"
			h.write("etc/web/omen/site.pem", "what people had", 0o664)
			h.write("etc/web/omen/conf/more", "a folder in it", 0o644)
			etc := h.exactly("etc")
			for range before {
				h.must(h.renew(item))
			}
			item.Files.Leaf = "leaf.pem"
			h.interruptAfter(turned, item)
			_, err := h.installer.Uninstall(t.Context(), []Item{item})
			h.must(err)
			h.wantAsFound(etc)
			if t.Failed() {
				t.Fatalf("%d sets before, %d files turned", before, turned)
			}
		}
	}
}

// interruptAfter begins an installation, and ends it after it has replaced some files.
func (h *host) interruptAfter(replaced int, item Item) {
	h.t.Helper()
	f, c := h.planned(item)
	h.must(f.run(c.openFolder, c.store, c.stage))
	defer c.folder.Close()
	h.must(c.announce(h.t.Context(), f))
	files := f.layout(c.next)
	h.must(c.folder.Turn(files[:min(replaced, len(files))], nil))
}

// makeUnreadable gives the first generation of the set "web" more files than are ever read.
func (h *host) makeUnreadable() {
	for n := range record.MaxFiles {
		h.write("var/lib/omen-agent/web/gen-000001/"+strconv.Itoa(n), "x", 0o600)
	}
}

// TestUnreadableProvenSetStopsNoRenewal: only a rollback needs the files of the proven generation.
func TestUnreadableProvenSetStopsNoRenewal(t *testing.T) {
	h := newHost(t)
	h.must(h.renew(h.web()))
	h.interrupt(h.web())
	h.makeUnreadable()
	h.boots()
	change, err := h.installer.Install(t.Context(), []Item{h.web()})
	h.must(err)
	if err := change.RollBack(t.Context()); !errors.Is(err, ErrNothingBetter) {
		t.Errorf("rolled back: %v", err)
	}
	h.must(change.Close())
	h.must(h.renew(h.web()))
}

// TestUnreadableProvenSetIsNotRestored: it must not count as a generation without files.
func TestUnreadableProvenSetIsNotRestored(t *testing.T) {
	h := newHost(t)
	h.must(h.renew(h.web()))
	item := h.web()
	item.Output.PEM = "/etc/trusted.pem" // the next installation first undoes a change of links
	h.interrupt(item)
	h.makeUnreadable()
	etc := h.exactly("etc")
	if err := h.renew(item); err == nil || !maps.Equal(etc, h.exactly("etc")) {
		t.Errorf("%v, with %v", err, h.snapshotNames("etc"))
	}
}

// TestResumeKeepsTheOriginal: the original can be stored though no generation is proven.
func TestResumeKeepsTheOriginal(t *testing.T) {
	h := newHost(t)
	item := h.web()
	h.write(keyFile, "original", 0o600)
	h.must(h.renew(item))
	h.must(errors.Join(os.RemoveAll(h.path("etc/web/omen")), os.Remove(h.path(webSet))))
	item.Service = Service{Action: ActReload, Reload: []string{"/bin/true"}}
	f, c := h.planned(item)
	h.must(c.apply(t.Context(), f))
	defer c.folder.Close()
	expectReload(f, c)
	if d, err := h.installer.Resume(t.Context(), []Item{item}, func(Stage) {}); err != nil || d == nil || d.Err != nil {
		t.Fatalf("%+v, %v", d, err)
	}
	if _, err := h.installer.Uninstall(t.Context(), []Item{item}); err != nil || h.read(keyFile) != "original" {
		t.Errorf("the original is not back: %v", err)
	}
}
