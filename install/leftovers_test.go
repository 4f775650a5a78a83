// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"maps"
	"os"
	"path"
	"testing"

	"funlab.casa/omen/internal/install/dirlink"
	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/safefs"
)

func TestRecoveryNeverInstallsDamagedFiles(t *testing.T) {
	for name, tc := range map[string]struct{ switched, damaged bool }{
		"during the switch":          {},
		"during the switch, damaged": {damaged: true},
		"after the switch, damaged":  {switched: true, damaged: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newAdoptedHost(t)
			if tc.switched {
				h.installAndCrash(h.webItem())
			} else {
				h.crashAfterReplacing(2, h.webItem())
			}
			want := h.read(webCurrentDir + "/web.key")
			if tc.damaged {
				h.write(webCurrentDir+"/web.key", "damaged", 0o600)
			} else {
				h.remove(webLiveDir + livedir.StagingName)
			}
			h.runBootRecovery()
			h.checkLiveKey(want)
		})
	}
}

func TestRecoveryRemovesOnlyLeftoversWithStoredCopy(t *testing.T) {
	const leftover = "etc/web/.omen.omen"
	for name, tc := range map[string]struct {
		file, content string
		wantKept      bool
	}{
		"stored":          {leftover + "/web.key", originalKey, false},
		"other content":   {leftover + "/web.key", "other", true},
		"other file":      {leftover + "/notes", originalKey, true},
		"subdirectory":    {leftover + "/old/web.key", originalKey, true},
		"not a directory": {leftover, originalKey, true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newAdoptedHost(t)
			h.write(tc.file, tc.content, 0o600)
			h.write(webKeyPath, "edited", 0o600)
			h.runBootRecovery()
			h.checkExists(tc.file, tc.wantKept)
			h.checkLiveKey("edited") // only a journal justifies a reset of the live directory
		})
	}
}

func TestRecoveryFinishesTakeOverOnlyOfOriginalFiles(t *testing.T) {
	for _, managed := range []bool{true, false} {
		h := newTestHost(t)
		h.writeManualSetup()
		hs, c := h.planInstall(h.tenantItem())
		must.OK(t, storeOriginal(hs, *c.dirToAdopt.dirRecord, c.dirToAdopt.files))
		h.remove("etc/keylime/certs/ca.crt")
		must.OK(t, os.Symlink(keylime.LiveDir, h.path("etc/keylime/.certs.omen")))
		hs.current.managed = managed
		must.OK(t, cleanUpLeftovers(hs))
		if kept := must.Get(hs.location().State())(t) == dirlink.Directory; kept != managed {
			t.Errorf("managed: %t: directory kept: %t", managed, kept)
		}
		h.checkExists("etc/keylime/.certs.omen", false)
	}
}

func TestLostCurrentSymlinkPointsToGenerationInUse(t *testing.T) {
	for name, tc := range map[string]struct {
		edit func(*testHost)
		want int
	}{
		"newest in use":                  {func(*testHost) {}, 2},
		"mode changed":                   {func(h *testHost) { must.OK(h.t, os.Chmod(h.path(webLiveDir+"web.crt"), 0o600)) }, 2},
		"older in use":                   {func(h *testHost) { h.write(webLiveDir+"web.crt", h.read(webStoreDir+"gen-000001/web.crt"), 0o644) }, 1},
		"original in use":                {func(h *testHost) { h.write(webLiveDir+"web.crt", h.read(webOriginalDir+"web.crt"), 0o644) }, record.None},
		"first installation interrupted": {func(h *testHost) { h.write(webStoreDir+record.JournalName, `{"version":1,"from":-1,"to":2}`, 0o600) }, record.None},
		"renewal interrupted":            {func(h *testHost) { h.write(webStoreDir+record.JournalName, `{"version":1,"from":1,"to":2}`, 0o600) }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.write(webLiveDir+"web.crt", string(h.webItem().Chain), 0o644)
			for range 2 {
				must.OK(t, h.renew(h.webItem()))
			}
			h.remove(webCurrentDir)
			tc.edit(h)
			if got := h.openState().current.number; got != tc.want {
				t.Errorf("generation %d is current, want %d", got, tc.want)
			}
		})
	}
}

// An empty directory would make an uninstallation conclude that there were no original files.
func TestLostOriginalGenerationIsNotRecreated(t *testing.T) {
	for original, wantRecreated := range map[int]bool{0: true, 1: false} {
		h := newAdoptedHost(t)
		hs := h.openState()
		hs.original.Folder.Generation = original
		must.OK(t, writeOriginal(hs, hs.original))
		h.remove(webStoreDir + "gen-000001")
		h.openState()
		h.checkExists(webStoreDir+"gen-000001", wantRecreated)
	}
}

func TestDamagedStoreStillTellsOperatorsFileFromOwn(t *testing.T) {
	for _, lost := range []string{generation.ManifestName, "web.key"} {
		h := newAdoptedHost(t)
		h.remove(webCurrentDir + "/" + lost)
		h.write(webLiveDir+"site.pem", "theirs", 0o600)
		item := h.webItem()
		item.Files.Leaf = "site.pem"
		must.OK(t, h.renew(item))
		h.checkCopies("theirs")
	}
}

func TestFirstInstallKeepsOperatorsSymlink(t *testing.T) {
	h := newTestHost(t)
	h.mkdir(webLiveDir)
	must.OK(t, os.Symlink("other.key", h.path(webKeyPath)))
	if err := h.renew(h.webItem()); !errors.Is(err, ErrNotAdoptable) {
		t.Errorf("got %v, want ErrNotAdoptable", err)
	}
	h.checkExists(webLiveDir+"web.crt", false)
}

func TestOnlyStateOfWrongTypeIsMovedAside(t *testing.T) {
	for _, name := range []string{DefaultStateDir, DefaultStateDir + "/keylime", DefaultStateDir + "/" + lockFile} {
		isLock := path.Base(name) == lockFile
		for kind, wantKept := range map[string]bool{"file": isLock, "directory": !isLock, "symlink": true} {
			h := &testHost{t: t, root: t.TempDir()}
			h.mkdir(path.Dir(name))
			switch kind {
			case "file":
				h.write(name, "", 0o600)
			case "directory":
				h.mkdir(name)
			case "symlink":
				must.OK(t, os.Symlink("elsewhere", h.path(name)))
			}
			must.OK(t, (&Installer{Root: h.root}).MoveDamagedAside())
			h.checkExists(name, wantKept)
		}
	}
}

func TestOriginalDirectoryStaysUntilItIsCopied(t *testing.T) {
	const store = "var/lib/omen-agent/keylime/"
	for _, obstacle := range []string{store + "found.new", store + "current.new", keylimeLiveDir + "/ca.crt"} {
		h := newTestHost(t)
		h.writeManualSetup()
		before := h.snapshot("etc/keylime")
		hs, c := h.planInstall(h.tenantItem())
		h.obstruct(obstacle)
		checkFailed(t, adoptKeylimeDir(hs, c.dirToAdopt), true)
		if !maps.Equal(before, h.snapshot("etc/keylime")) {
			t.Errorf("%s: the directory changed", obstacle)
		}
	}
}

func TestFailedAdoptionIsUndoneOnlyIfDirectoryRemains(t *testing.T) {
	for _, gone := range []bool{true, false} {
		h := newTestHost(t)
		h.writeManualSetup()
		hs, c := h.planInstall(h.tenantItem())
		h.write("etc/keylime/certs/added", "added", 0o600)
		if gone {
			h.remove("etc/keylime/certs")
		}
		checkFailed(t, adoptKeylimeDir(hs, c.dirToAdopt), true)
		h.checkExists(keylimeCurrentDir, gone)
	}
}

func TestRepeatedAdoptionRecoversOnlyFilesThatItDeleted(t *testing.T) {
	for name, tc := range map[string]struct{ finished, added, damaged, wantRecovered bool }{
		"interrupted":                 {wantRecovered: true},
		"interrupted, file added":     {added: true, wantRecovered: true},
		"interrupted, copy damaged":   {damaged: true},
		"directory recreated":         {finished: true},
		"recreated with another file": {finished: true, added: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.writeManualSetup()
			hs, c := h.planInstall(h.tenantItem())
			must.OK(t, storeOriginal(hs, *c.dirToAdopt.dirRecord, c.dirToAdopt.files))
			h.remove("etc/keylime/certs/ca.crt")
			if tc.finished {
				hs.current.number++
			}
			if tc.added {
				h.write("etc/keylime/certs/added", "added", 0o600)
			}
			if tc.damaged {
				h.write(keylimeCurrentDir+"/ca.crt", "damaged", 0o644)
			}
			original := must.Get(readOriginalDir(hs))(t)
			_, recovered := fileset.Find(original.files, "ca.crt")
			_, added := fileset.Find(original.files, "added")
			if tc.wantRecovered && tc.added && len(original.files) != len(c.dirToAdopt.files)+1 {
				t.Errorf("got %d files", len(original.files))
			}
			if recovered != tc.wantRecovered || added != tc.added {
				t.Errorf("has the deleted file: %t, the added file: %t", recovered, added)
			}
		})
	}
}

func TestFailedMigrationKeepsLegacySymlink(t *testing.T) {
	for dir, newItem := range map[string]func(*testHost) Item{keylimeLiveDir: (*testHost).tenantItem, "etc/web/.omen.omen": (*testHost).webItem} {
		h := newTestHost(t)
		must.OK(t, h.renew(newItem(h)))
		h.useLegacyLayout()
		hs, _ := h.planInstall(newItem(h))
		h.obstruct(dir + "/ca.crt")
		checkFailed(t, migrateLiveDir(hs), true)
		if target, err := os.Readlink(h.path(hs.config.Set.Folder)); target != hs.config.legacyTarget() {
			t.Errorf("the symlink points to %q: %v", target, err)
		}
	}
}

func TestOnlyRepairOfManagedFilesChangesModes(t *testing.T) {
	h := newAdoptedHost(t)
	hs := h.openState()
	for _, tc := range []struct {
		repair, managed bool
		want            os.FileMode
	}{{true, true, 0o600}, {false, true, 0o640}, {true, false, 0o640}} {
		must.OK(t, os.Chmod(h.path(webKeyPath), 0o640))
		hs.current.managed = tc.managed
		must.Get(findDamage(hs, tc.repair))(t)
		if mode, _ := h.modeAndOwner(webKeyPath); mode != tc.want {
			t.Errorf("%+v: got %v", tc, mode)
		}
	}
}

func TestUnsealRecreatesLostCombinedFile(t *testing.T) {
	h := newTestHost(t)
	item := withSealedKey(h.webItem())
	item.Files.Combined = "site.pem"
	must.OK(t, h.renew(item))
	const combinedFile = DefaultRunDir + "/web/gen-000001/site.pem"
	h.remove(combinedFile)
	h.runBootRecovery()
	h.checkExists(combinedFile, true)
}

func TestSymlinkToSealedKeyIdentifiesGenerationInUse(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(withSealedKey(h.webItem())))
	h.remove(webCurrentDir)
	h.remove(webLiveDir + "web.crt")
	if got := h.openState().current.number; got != 1 {
		t.Errorf("generation %d is current", got)
	}
}

func TestInterruptedAdoptionKeepsFirstCopy(t *testing.T) {
	h := newTestHost(t)
	h.write(webKeyPath, originalKey, 0o600)
	hs, c := h.planInstall(h.webItem())
	must.OK(t, c.prepareLiveDir(hs))
	must.OK(t, c.liveDir.Close())
	h.remove(webCurrentDir)
	must.OK(t, h.renew(h.webItem()))
	must.Get(h.installer.Uninstall(t.Context(), []Item{h.webItem()}))(t)
	h.checkLiveKey(originalKey)
}

func TestRepairDoesNotGiveChangedFileToService(t *testing.T) {
	h := newAdoptedHost(t)
	h.write(webLiveDir+"web.crt", "private", 0o600)
	must.Get(h.installer.Repair())(t)
	if mode, _ := h.modeAndOwner(webLiveDir + "web.crt"); mode != 0o600 {
		t.Errorf("got %v", mode)
	}
}

func TestReadErrorStopsChangesToLiveDirectory(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newAdoptedHost(t)
	h.installAndCrash(h.webItem())
	hs := h.openState()
	h.write(webLiveDir+"site.pem", "theirs", 0o600)
	c := &change{next: snapshot{files: []safefs.File{{Name: "site.pem"}}}}
	c.liveDir = must.Get(livedir.Open(h.root, hs.config.Set.Folder))(t)
	defer c.liveDir.Close()
	adopt := func(hs *hostState) error { return c.planFiles(hs) }
	repair := func(hs *hostState) error { _, err := findDamage(hs, true); return err }
	carry := func(hs *hostState) error { _, err := filesToCarryOver(t.Context(), hs); return err }
	before := h.snapshot("etc")
	for file, steps := range map[string][]func(*hostState) error{
		webLiveDir + "site.pem":                       {adopt},
		webCurrentDir + "/" + generation.ManifestName: {adopt, repair, carry},
		webCurrentDir + "/web.key":                    {emptyLiveDir, recoverLiveDir, new(Uninstalled).restoreOriginalFiles},
		webOriginalDir + generation.ManifestName:      {new(Uninstalled).restoreOriginalFiles},
	} {
		restore := nstest.FailReads(t, h.path(file))
		for _, step := range steps {
			checkEIO(t, file, step(hs))
		}
		restore()
	}
	if !maps.Equal(before, h.snapshot("etc")) {
		t.Error("the live directory changed")
	}
}
