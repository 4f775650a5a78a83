// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path"
	"testing"
	"time"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/safefs"
)

// applyWebChange switches the files of a renewal, as if it had also restarted a service.
func (h *testHost) applyWebChange() *serviceFixture {
	h.t.Helper()
	hs, c := h.planInstall(h.webItem())
	must.OK(h.t, c.apply(h.t.Context(), hs))
	h.t.Cleanup(func() { c.liveDir.Close() })
	f := addRecordingService(hs, c)
	stoppedBefore(f) // a rollback then does not wait for the service
	c.restarted = hs.services
	return f
}

func (h *testHost) checkLiveKey(want string) {
	h.t.Helper()
	if h.read(webKeyPath) != want {
		h.t.Error("the live directory has the wrong key")
	}
}

func TestFailedWriteLeavesInstalledFiles(t *testing.T) {
	for _, obstacle := range []string{webStoreDir + "found.new", webStoreDir + "journal.new", webStoreDir + "current.new", webLiveDir + livedir.StagingName, "etc/trusted.pem"} {
		t.Run(path.Base(obstacle), func(t *testing.T) {
			h := newAdoptedHost(t)
			key := h.read(webKeyPath)
			item := h.webItem()
			item.Output.PEM = "/etc/trusted.pem"
			hs, c := h.planInstall(item)
			h.obstruct(obstacle)
			checkFailed(t, c.apply(t.Context(), hs), true)
			h.checkLiveKey(key)
			h.checkExists(webStoreDir+record.JournalName, false)
		})
	}
}

func TestFailedSwitchDoesNotMakeGenerationCurrent(t *testing.T) {
	for _, obstacle := range []string{webKeyPath, webStoreDir + "current.new"} {
		h := newAdoptedHost(t)
		hs, c := h.planInstall(h.webItem())
		must.OK(t, hs.run(c.prepareLiveDir, c.storeGeneration, c.planFiles, c.stageFiles))
		defer c.liveDir.Close()
		must.OK(t, c.beginJournal(t.Context(), hs))
		h.obstruct(obstacle)
		checkFailed(t, c.switchFiles(hs), true)
		if current := must.Get(hs.store.Current())(t); current != 1 {
			t.Errorf("generation %d is current", current)
		}
	}
}

func TestRevertKeepsJournalUntilFilesAreRestored(t *testing.T) {
	for obstacle, wantKept := range map[string]bool{"unrelated": false, webStoreDir + "current.new": true, webKeyPath: true} {
		h := newAdoptedHost(t)
		f := h.applyWebChange()
		h.obstruct(obstacle)
		checkFailed(t, revert(f.hs, f.change), wantKept)
		h.checkExists(webStoreDir+record.JournalName, wantKept)
		h.checkExists(webStoreDir+"gen-000002", wantKept)
	}
}

func TestRevertPrefersBackupsToDamagedGeneration(t *testing.T) {
	h := newAdoptedHost(t)
	key := h.read(webKeyPath)
	h.write(webCurrentDir+"/web.key", "damaged", 0o600)
	f := h.applyWebChange()
	must.OK(t, revert(f.hs, f.change))
	h.checkLiveKey(key)
}

func TestFailedCommitKeepsBackups(t *testing.T) {
	for obstacle, wantKept := range map[string]bool{"unrelated": false, record.JournalName: true, unverifiedFile: true} {
		h := newAdoptedHost(t)
		f := h.applyWebChange()
		h.obstruct(webStoreDir + obstacle)
		checkFailed(t, f.change.commit(f.hs), wantKept)
		h.checkExists(webLiveDir+livedir.StagingName, wantKept)
		if canRollBack := f.change.journal != nil; canRollBack != wantKept {
			t.Errorf("%s: can roll back: %t", obstacle, canRollBack)
		}
	}
}

func TestCommitKeepsUnverifiedMarkOfUntouchedService(t *testing.T) {
	for restarted, want := range map[bool]int{true: 0, false: 1} {
		f := newAdoptedHost(t).applyWebChange()
		must.OK(t, writeUnverified(f.hs, []UnverifiedCertificate{{Certificate: "web"}, {Certificate: "removed"}}))
		if !restarted {
			f.change.toRestart = nil
		}
		must.OK(t, f.change.commit(f.hs))
		if got := must.Get(readUnverified(f.hs))(t); len(got) != want {
			t.Errorf("restarted: %t: unverified: %v", restarted, got)
		}
	}
}

func TestRollbackNeedsUsableTarget(t *testing.T) {
	for name, tc := range map[string]struct {
		edit                             func(*testHost, *serviceFixture)
		wantOldKey, wantRefused, wantErr bool
	}{
		"usable":                {func(*testHost, *serviceFixture) {}, true, true, false},
		"failed return":         {func(_ *testHost, f *serviceFixture) { f.change.isNewGeneration = false }, true, false, false},
		"service stays down":    {func(_ *testHost, f *serviceFixture) { failingAction(f) }, true, true, true},
		"committed":             {func(_ *testHost, f *serviceFixture) { f.change.journal = nil }, false, false, true},
		"already at the target": {func(_ *testHost, f *serviceFixture) { f.hs.lastVerified = f.change.next }, false, false, true},
		"target damaged":        {func(h *testHost, _ *serviceFixture) { h.remove(webStoreDir + "gen-000001/web.key") }, false, false, true},
		"store not switched":    {func(h *testHost, _ *serviceFixture) { h.obstruct(webStoreDir + "current.new") }, false, false, true},
		"settings not undone": {func(h *testHost, f *serviceFixture) {
			h.obstruct("etc/web/web.conf")
			f.change.journal.Written = []keylime.Change{{Places: []keylime.EntryChange{{Name: "web.conf"}}}}
		}, false, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newAdoptedHost(t)
			oldKey := h.read(webKeyPath)
			f := h.applyWebChange()
			tc.edit(h, f)
			// A rollback must also finish after Ctrl-C.
			checkFailed(t, f.change.rollBack(canceledContext(), f.hs), tc.wantErr)
			hasOldKey := h.read(webKeyPath) == oldKey
			if hasOldKey != tc.wantOldKey || (len(f.actions) > 0) != tc.wantOldKey {
				t.Errorf("old key restored: %t, actions: %v", hasOldKey, f.actions)
			}
			h.checkExists(webStoreDir+"refused-000002", tc.wantRefused)
			h.checkExists(webStoreDir+record.JournalName, tc.wantErr)
		})
	}
}

func TestRollbackAcceptsExpiredCertificateOnlyIfServed(t *testing.T) {
	h := newAdoptedHost(t)
	f := h.applyWebChange()
	chain, key := h.ca.Issue(t, testca.LeafOptions{Name: "web.test", Usages: testca.ServerUsage(), NotAfter: time.Now().Add(-time.Second)})
	must.OK(t, f.hs.store.Remove(1))
	must.OK(t, f.hs.store.Write(1, []safefs.File{fileset.PublicFile("ca.crt", h.ca.Bundle()), fileset.PublicFile("web.crt", chain), fileset.PublicFile("web.key", key)}))
	f.svc.initialState.leaf = parseChain(t, Item{Chain: chain})[0]
	for _, served := range []bool{true, false} {
		f.svc.initialState.servedInstalled = served
		_, err := rollbackTarget(t.Context(), f.hs, f.change)
		checkFailed(t, err, !served)
	}
}

func TestRollbackRemovesOnlyDirectoryItCreated(t *testing.T) {
	for _, existed := range []bool{true, false} {
		h := newTestHost(t)
		if existed {
			h.mkdir(webLiveDir)
		}
		f := h.applyWebChange()
		must.OK(t, f.change.rollBack(t.Context(), f.hs))
		h.checkExists(webLiveDir, existed)
		h.checkExists(webStoreDir+record.OriginalName, existed)
	}
}

func TestUndoKeepsSymlinkThatSettingsNeed(t *testing.T) {
	for name, tc := range map[string]struct{ linkMade, undoFails, wantKept bool }{
		"created by the change": {linkMade: true},
		"created earlier":       {wantKept: true},
		"settings remain":       {linkMade: true, undoFails: true, wantKept: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.installAndCrash(h.tenantItem())
			hs := h.openState()
			hs.journal.LinkMade = tc.linkMade
			if tc.undoFails {
				h.obstruct("etc/keylime/tenant.conf.d/" + keylime.DropInFile)
			}
			checkFailed(t, hs.undoInterruptedSettings(), tc.undoFails)
			h.checkExists(keylime.CertsDir, tc.wantKept)
			h.checkExists(keylimeCurrentDir, tc.undoFails)
		})
	}
}

func TestInterruptedChangeIsUndoneOnlyIfPredecessorExists(t *testing.T) {
	for _, lost := range []bool{true, false} {
		h := newAdoptedHost(t)
		item := h.webItem()
		item.Output.PEM = "/etc/trusted.pem"
		h.installAndCrash(item)
		if lost {
			h.remove(webStoreDir + "gen-000001")
		}
		hs := h.openState()
		must.OK(t, hs.undoInterruptedSettings())
		h.checkExists(item.Output.PEM, lost)
		if !hs.lastVerified.exists() {
			t.Error("a rollback would remove all files")
		}
	}
}

func TestResumeCommitsOnlyIntactPostponedChange(t *testing.T) {
	for name, tc := range map[string]struct {
		postponed   bool
		lost        []string
		wantJournal bool
	}{
		"postponed":             {true, nil, false},
		"interrupted":           {false, nil, true},
		"file lost":             {true, []string{webCurrentDir + "/web.key"}, true},
		"no current generation": {true, []string{webCurrentDir, webLiveDir}, true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newAdoptedHost(t)
			f := h.applyWebChange()
			if tc.postponed {
				must.OK(t, recordPendingReload(f.hs, f.change, f.svc, time.Now()))
			}
			for _, lost := range tc.lost {
				h.remove(lost)
			}
			must.Get(h.installer.Resume(t.Context(), []Item{h.webItem()}, func(Stage) {}))(t)
			h.checkExists(webStoreDir+record.JournalName, tc.wantJournal)
		})
	}
}

func TestEarlyFailureKeepsEmptyDirectoryOfOperator(t *testing.T) {
	h := newTestHost(t)
	h.mkdir(webLiveDir)
	hs, c := h.planInstall(h.webItem())
	c.liveDir = must.Get(livedir.Open(h.root, hs.config.Set.Folder))(t)
	defer c.liveDir.Close()
	must.OK(t, revert(hs, c))
	h.checkExists(webLiveDir, true)
}
