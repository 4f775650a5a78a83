// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/safefs"
)

// If Undo cannot recreate the backup, it must leave the main configuration file unchanged. The
// change has restored that file and deleted the backup, so the file is the only copy of the
// original settings.
func TestUndoStopsIfBackupRestoreFails(t *testing.T) {
	dir := t.TempDir()
	entry := func(text string) *Entry {
		return &Entry{Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: []byte(text)}
	}
	w := Change{Places: []EntryChange{
		{Name: "verifier.conf", Before: entry("edited"), After: entry("original")},
		{Name: "verifier.conf.backup-1", Before: entry("original")},
	}}
	config, err := safefs.Open("/", dir)
	must.OK(t, err)
	defer config.Close()
	must.OK(t, w.Apply(config))
	must.OK(t, os.Mkdir(filepath.Join(dir, "verifier.conf.backup-1"), 0o700))
	if err := w.Undo(config); err == nil {
		t.Error("Undo reports success")
	}
	if text, err := os.ReadFile(filepath.Join(dir, "verifier.conf")); err != nil || string(text) != "original" {
		t.Errorf("main file: %q, %v", text, err)
	}
}
