// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// installAndCrash installs items and then abandons the change, like a process that is killed before
// it restarts any service.
func (h *testHost) installAndCrash(items ...Item) {
	h.t.Helper()
	installAndCrash(h.t, h.installer, items...)
}

func installAndCrash(t *testing.T, installer *Installer, items ...Item) {
	t.Helper()
	must.OK(t, installer.runLocked(func(hs *hostState) error {
		c, err := beginChange(t.Context(), hs, Order{Installer: installer, Items: items}, nil)
		if err != nil {
			return err
		}
		return c.liveDir.Close()
	}))
}

const journalPath = "var/lib/omen-agent/keylime/journal"

func TestRollbackSkipsUnverifiedGenerations(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	must.OK(t, h.renew(h.allItems()...))
	etc, verifiedSerial := h.snapshot("etc"), h.installedSerial("verifier")
	items := h.allItems()
	items[0] = h.item("verifier2", keylime.Verifier) // renaming the certificate also changes the drop-ins
	h.installAndCrash(items...)
	if current, err := h.installer.Current(); err != nil || !current.Unproven || current.Generation != 2 {
		t.Fatalf("%+v, %v", current, err)
	}
	h.installAndCrash(h.allItems()...) // crash a second time

	items = h.allItems()
	h.addVerifierArgsOnce(items, "-cert", "/nonexistent")
	if err := h.renew(items...); !errors.Is(err, service.ErrNotRunning) {
		t.Fatalf("got %v", err)
	}
	if h.installedSerial("verifier") != verifiedSerial || h.servedSerial(keylime.Verifier) != verifiedSerial {
		t.Error("the last verified generation was not restored")
	}
	if diff := cmp.Diff(etc, h.snapshot("etc")); diff != "" {
		t.Errorf("/etc changed:\n%s", diff)
	}
	current, err := h.installer.Current()
	if err != nil || current.Unproven || current.Generation != 1 {
		t.Errorf("%+v, %v", current, err)
	}
	must.OK(t, h.renew(h.allItems()...))
	if left, err := filepath.Glob(h.path(journalPath) + "*"); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

func TestRenewalRestartsServicesOfInterruptedChange(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	must.OK(t, h.renew(h.allItems()...))
	items := h.allItems()
	h.installAndCrash(items...)
	items[2] = h.item("registrar", keylime.Registrar)
	must.OK(t, h.renew(carryOverAllExcept(items, "registrar")...))
	if got := h.servedSerial(keylime.Verifier); got != h.installedSerial("verifier") {
		t.Errorf("the verifier was not restarted: it serves %s", got)
	}
}

func TestRollbackUndoesInterruptedFirstInstall(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.write("etc/keylime/verifier.conf.d/50-omen.conf", "[verifier]\nmine = 1\n", 0o640)
	before := h.snapshot("etc")
	h.installAndCrash(h.allItems()...)
	items := h.allItems()
	h.addVerifierArgsOnce(items, "-cert", "/nonexistent")
	if err := h.renew(items...); !errors.Is(err, service.ErrNotRunning) {
		t.Fatalf("got %v", err)
	}
	if diff := cmp.Diff(before, h.snapshot("etc")); diff != "" {
		t.Errorf("/etc changed:\n%s", diff)
	}
	if _, err := h.installer.Current(); !errors.Is(err, ErrNotInstalled) {
		t.Errorf("current: %v", err)
	}
}

// If the original directory cannot be exchanged atomically, adoption deletes its files one by one.
// After a crash, the stored copy has to supply the files that were already deleted.
func TestInterruptedAdoptionLosesNoFiles(t *testing.T) {
	for name, mutate := range map[string]func(h *testHost){
		"untouched": func(*testHost) {},
		"renewed meanwhile": func(h *testHost) {
			h.write("etc/keylime/certs/ca.crt", string(h.ca.RootPEM), 0o644)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.writeManualSetup()
			hs, c := h.planInstall()
			copied := c.dirToAdopt.files
			must.OK(t, storeOriginal(hs, *c.dirToAdopt.dirRecord, c.dirToAdopt.files))
			must.OK(t, os.Remove(h.path("etc/keylime/certs/verifier.key")))
			mutate(h)
			must.OK(t, h.renew(h.tenantItem()))
			originalGen := "gen-000000"
			if name != "untouched" {
				originalGen = "gen-000001"
			}
			stored := h.dirContents("var/lib/omen-agent/keylime/" + originalGen)
			for _, hs := range copied {
				if hs.Name != "ca.crt" && stored["/"+hs.Name] != string(hs.Content) {
					t.Errorf("%s is lost", hs.Name)
				}
			}
		})
	}
}

func TestFailedInstallPreservesUnverifiedGeneration(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newTestHostIn(t, newTmpfs(t))
	must.OK(t, h.renew(h.allItems()...))
	h.installAndCrash(h.allItems()...)
	must.OK(t, os.RemoveAll(h.path(keylimeLiveDir+"/"+livedir.StagingName))) // exclude the staging directory from the comparison
	journal, etc := h.read(journalPath), h.snapshot("etc")
	path := h.path("etc/keylime")
	must.OK(t, syscall.Mount(path, path, "", syscall.MS_BIND, ""))
	must.OK(t, syscall.Mount("", path, "", syscall.MS_BIND|syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))
	items := h.allItems()
	items[0].Name = "verifier2"
	if err := h.renew(items...); !errors.Is(err, syscall.EROFS) {
		t.Fatalf("got %v", err)
	}
	must.OK(t, syscall.Unmount(path, syscall.MNT_DETACH))
	if got, err := h.installer.Current(); err != nil || got.Generation != 2 || !got.Unproven {
		t.Errorf("current: %+v, %v", got, err)
	}
	if diff := cmp.Diff(journal, h.read(journalPath)); diff != "" {
		t.Errorf("journal:\n%s", diff)
	}
	if diff := cmp.Diff(etc, h.snapshot("etc")); diff != "" {
		t.Errorf("/etc changed:\n%s", diff)
	}
	must.OK(t, h.renew(h.allItems()...))
}

func TestCorruptJournalIsMovedAside(t *testing.T) {
	for name, corrupt := range map[string]func(h *testHost){
		"empty":       func(h *testHost) { h.write(journalPath, "", 0o600) },
		"half":        func(h *testHost) { h.write(journalPath, `{"version":1,"from":`, 0o600) },
		"unknown key": func(h *testHost) { h.write(journalPath, `{"version":1,"from":1,"to":2,"adopted":-1,"extra":1}`, 0o600) },
		"two":         func(h *testHost) { h.write(journalPath, `{"version":1,"to":1}{}`, 0o600) },
		"version":     func(h *testHost) { h.write(journalPath, `{"version":2,"to":1}`, 0o600) },
		"number":      func(h *testHost) { h.write(journalPath, `{"version":1,"from":1000000,"to":1}`, 0o600) },
		"service":     func(h *testHost) { h.write(journalPath, `{"version":1,"to":1,"services":["../x"]}`, 0o600) },
		"settings path traversal": func(h *testHost) {
			h.write(journalPath, `{"version":1,"to":1,"written":[{"component":"verifier","places":[{"name":"../passwd"}]}]}`, 0o600)
		},
		"symlink path traversal": func(h *testHost) {
			h.write(journalPath, `{"version":1,"to":1,"outputs":[{"path":"etc/../passwd","target":"x"}]}`, 0o600)
		},
		"huge":   func(h *testHost) { h.write(journalPath, strings.Repeat(" ", record.MaxSize+1), 0o600) },
		"others": func(h *testHost) { h.write(journalPath, `{"version":1,"from":1,"to":2,"adopted":-1}`, 0o666) },
		"wrong owner": func(h *testHost) {
			h.write(journalPath, `{"version":1,"from":1,"to":2}`, 0o600)
			h.chown(journalPath, 4711)
		},
		"symlink":   func(h *testHost) { must.OK(h.t, os.Symlink("/etc/passwd", h.path(journalPath))) },
		"hard link": func(h *testHost) { must.OK(h.t, os.Link(h.path("etc/passwd"), h.path(journalPath))) },
		"pipe":      func(h *testHost) { must.OK(h.t, syscall.Mkfifo(h.path(journalPath), 0o600)) },
		"directory": func(h *testHost) { h.mkdir(journalPath) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			must.OK(t, h.renew(h.tenantItem()))
			corrupt(h)
			must.OK(t, h.renew(h.tenantItem()))
			if _, err := os.Lstat(h.path(journalPath + ".bad")); err != nil {
				t.Error(err)
			}
			if _, err := os.Lstat(h.path(journalPath)); err == nil {
				t.Error("it is still there")
			}
		})
	}
}

func TestJournalContainsNoPrivateKey(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.tenantItem()))
	items := []Item{h.tenantItem()}
	h.installAndCrash(items...)
	if mode, uid := h.modeAndOwner(journalPath); mode != 0o600 || uid != 0 {
		t.Errorf("%o of %d", mode, uid)
	}
	for _, name := range []string{journalPath, "var/lib/omen-agent/keylime/found", keylimeCurrentDir + "/" + generation.ManifestName} {
		content := h.read(name)
		if strings.Contains(content, "PRIVATE") || slices.ContainsFunc(items, func(i Item) bool { return strings.Contains(content, strings.Split(string(i.Key), "\n")[1]) }) {
			t.Errorf("%s holds a key", name)
		}
	}
}

// With a corrupt journal, it is unknown which files the services have in memory.
func TestCorruptJournalRestartsEveryService(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.item("registrar", keylime.Registrar), h.tenantItem()))
	h.write(journalPath, "", 0o600)
	if got := h.renewAndListRestarts(h.carriedOverItem("registrar", keylime.Registrar), h.tenantItem()); len(got) != 1 {
		t.Errorf("restarted: %v", got)
	}
}

// RestartDownServices must not remove the journal of an installation that was interrupted after its
// caller saw a service down. Removing the journal would mark that generation as verified.
func TestRestartDownServicesKeepsUnrelatedJournal(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.tenantItem()))
	h.installAndCrash(h.tenantItem())
	must.OK(t, h.installer.RestartDownServices(t.Context(), []Item{h.tenantItem()})...)
	if current, err := h.installer.Current(); err != nil || !current.Unproven {
		t.Errorf("%+v, %v", current, err)
	}
}
