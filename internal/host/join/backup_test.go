// SPDX-License-Identifier: Apache-2.0

package join

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

func TestJoinDirIsRemovedOnlyAfterBackupIsSaved(t *testing.T) {
	const backup = "/" + DirName + "/" + backupName
	for name, tc := range map[string]struct {
		current, unreadable string
		wantSaved           bool
	}{
		"same content":          {current: oldConfig},
		"other content":         {current: newConfig, wantSaved: true},
		"no agent.toml":         {wantSaved: true},
		"unreadable agent.toml": {unreadable: "/agent.toml"},
		"unreadable backup":     {current: oldConfig, unreadable: backup},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			writeFile(t, dir+backup, oldConfig)
			if tc.current != "" {
				writeFile(t, dir+"/agent.toml", tc.current)
			}
			wantKept := tc.unreadable != ""
			if wantKept {
				makeUnreadable(t, dir+tc.unreadable)
			}
			if err := openTestConfigDir(t, dir).resetJoinDir(); (err != nil) != wantKept {
				t.Errorf("got the error %v", err)
			}
			wantExists(t, dir+backup, wantKept)
			wantExists(t, dir+"/agent.toml.before-join.1", tc.wantSaved)
		})
	}
}

func TestCommitNeedsBackup(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir+"/agent.toml", oldConfig)
	writeFile(t, filepath.Join(dir, DirName, draftName), newConfig)
	writeFile(t, filepath.Join(dir, DirName, backupName), "an earlier backup")
	wantError(t, openTestConfigDir(t, dir).commit(), "exists")
	wantContent(t, dir+"/agent.toml", oldConfig)
}

func TestFailedStepKeepsBackupOfFirstJoin(t *testing.T) {
	for name, tc := range map[string]struct {
		damaged string
		run     func(*configDir) error
	}{
		"read the stage": {DirName + "/" + joiningDocumentName, (*configDir).rollBack},
		"restore":        {"agent.toml", (*configDir).rollBack},
		"finish":         {DirName + "/" + documentName, (*configDir).finish},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			writeFile(t, dir+"/agent.toml", oldConfig)
			must.OK(t, runOperation("commit", dir))
			must.OK(t, os.RemoveAll(filepath.Join(dir, tc.damaged)))
			must.OK(t, os.Mkdir(filepath.Join(dir, tc.damaged), 0o755))
			if tc.run(openTestConfigDir(t, dir)) == nil {
				t.Error("no error")
			}
			wantContent(t, filepath.Join(dir, DirName, backupName), oldConfig)
		})
	}
}

func TestRevertKeepsWorkFilesUntilFilesAreRestored(t *testing.T) {
	root := newRootPEM(t, "root")
	for blocked, wantErr := range map[string]bool{documentName: true, pkiRootName: true, serverCAName: false} {
		t.Run(blocked, func(t *testing.T) {
			h := newHostState(t, newPlan(t, root, root))
			for _, name := range []string{documentName, pkiRootName, draftName} {
				writeFile(t, h.joinFile(name), "new")
			}
			blockWrites(t, h.joinFile(blocked))
			err := h.revert(&snapshot{caFiles: map[string]string{pkiRootName: root, serverCAName: root}})
			if (err != nil) != wantErr {
				t.Errorf("got the error %v", err)
			}
			wantExists(t, h.joinFile(draftName), wantErr)
		})
	}
}

func TestCloseRemovesOnlyOwnFiles(t *testing.T) {
	dir := t.TempDir()
	closeDir := func(path string) { must.Get(openConfigDir(path+"/agent.toml", nil))(t).close() }
	closeDir(dir + "/new")
	wantExists(t, dir+"/new", false)
	closeDir(dir)
	wantExists(t, dir, true)

	must.OK(t, openTestConfigDir(t, dir).lock(t.Context(), time.Minute))
	closeDir(dir)
	wantExists(t, filepath.Join(dir, lockName), true)
}
