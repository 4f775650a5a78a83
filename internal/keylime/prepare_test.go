// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestRemovalDeletesOnlyEmptyDirectoryThatItCreated(t *testing.T) {
	for name, tc := range map[string]struct{ created, otherFile, wantKept bool }{
		"created":    {created: true},
		"existed":    {wantKept: true},
		"file added": {created: true, otherFile: true, wantKept: true},
	} {
		root, dir := newConfigDir(t)
		writeConfig(t, root, "tenant.conf.d/"+DropInFile, dropInHeader)
		writeConfig(t, root, recordName("tenant"), fmt.Sprintf(`{"folder":%t}`, tc.created))
		if tc.otherFile {
			writeConfig(t, root, "tenant.conf.d/site.conf", "")
		}
		removal := must.Get(PrepareRemoval(dir, Profile{Component: "tenant"}))(t)
		must.OK(t, removal.Apply(dir))
		if _, kept := snapshotConfig(t, root)["/tenant.conf.d"]; kept != tc.wantKept {
			t.Errorf("%s: kept: %t", name, kept)
		}
	}
}

func TestUnreadableFileStopsChangeOfSettings(t *testing.T) {
	files := []string{"tenant.conf", "tenant.conf.backup-1", recordName("tenant"), "tenant.conf.d/" + DropInFile}
	for _, unreadable := range append([]string{""}, files...) {
		root, dir := newConfigDir(t)
		for _, name := range files {
			if name == unreadable {
				name += "/obstacle"
			}
			writeConfig(t, root, name, `{"edit":{"backup":"tenant.conf.backup-1"}}`)
		}
		dropIn := dropInFor(InDropIn, Tenant)
		_, installErr := dropIn.Prepare(root, dir, testDate)
		_, removalErr := PrepareRemoval(dir, dropIn.Profile)
		if want := unreadable != ""; (installErr != nil) != want || (removalErr != nil) != want {
			t.Errorf("%q: installation: %v; removal: %v", unreadable, installErr, removalErr)
		}
	}
}

func TestApplyKeepsBackupIfMainFileIsNotRestored(t *testing.T) {
	root, dir := newConfigDir(t)
	writeConfig(t, root, "tenant.conf/obstacle", "")
	writeConfig(t, root, "backup", "original")
	before := snapshotConfig(t, root)
	change := Change{Places: []EntryChange{{Name: "tenant.conf", After: &Entry{}}, {Name: "backup"}}}
	if err := change.Apply(dir); err == nil {
		t.Error("Apply reports success")
	}
	checkConfig(t, root, before, "after the failure")
}

func TestDropInIsRewrittenOnlyIfChangedOrUnreadable(t *testing.T) {
	dropIn := dropInFor(InDropIn, Tenant)
	dropIn.UID = os.Geteuid() + 1
	for name, tc := range map[string]struct {
		suffix string
		mode   os.FileMode
		want   bool
	}{
		"other owner": {"", 0o644, false},
		"unreadable":  {"", 0o600, true},
		"edited":      {"# edited", 0o644, true},
	} {
		root, dir := newConfigDir(t)
		writeConfig(t, root, "tenant.conf.d/"+DropInFile, string(dropIn.Content())+tc.suffix)
		must.OK(t, os.Chmod(filepath.Join(dir.Path(), "tenant.conf.d", DropInFile), tc.mode))
		if change := must.Get(dropIn.Prepare(root, dir, testDate))(t); change.Changed != tc.want {
			t.Errorf("%s: changed: %t", name, change.Changed)
		}
	}
}

// An agent that counts as never started gets a new UUID.
func TestUnreadableAgentDataIsNotAbsent(t *testing.T) {
	profile, _ := Find(Agent)
	for dataPath, want := range map[string]struct{ hasRun, fails bool }{
		"default":                      {hasRun: true},
		ConfigDir + "/agent_data.json": {hasRun: true},
		"missing":                      {},
		"loop":                         {fails: true},
	} {
		root, dir := newConfigDir(t)
		must.OK(t, dir.Symlink("loop", "loop"))
		writeConfig(t, root, "agent_data.json", "{}")
		writeConfig(t, root, "agent.conf", fmt.Sprintf("[agent]\nkeylime_dir = %q\nagent_data_path = %q\n", ConfigDir, dataPath))
		if id, err := profile.ReadIdentity(root, nil); id.HasRun != want.hasRun || (err != nil) != want.fails {
			t.Errorf("%s: %+v, %v", dataPath, id, err)
		}
	}
}

func TestChangeCoversEachDifferenceOfMainFile(t *testing.T) {
	for name, tc := range map[string]struct {
		next Entry
		want bool
	}{
		"none":    {Entry{}, false},
		"content": {Entry{Content: []byte("x")}, true},
		"mode":    {Entry{Mode: 0o400}, true},
		"owner":   {Entry{UID: 1}, true},
		"group":   {Entry{GID: 1}, true},
	} {
		change := must.Get(componentState{main: &Entry{}}.changeTo(componentState{main: &tc.next}))(t)
		if change.Changed != tc.want {
			t.Errorf("%s: changed: %t", name, change.Changed)
		}
	}
}

func TestRecordOfEditIsKeptUntilMainFileIsRestored(t *testing.T) {
	edited := componentState{record: undoRecord{Edit: &mainFileEdit{}}}
	edited.recordFile = must.Get(edited.record.encode(nil))(t)
	if change := must.Get(edited.changeTo(edited))(t); edited.recordFile == nil || len(change.Places) > 0 {
		t.Errorf("the record is lost: %+v", change)
	}
}
