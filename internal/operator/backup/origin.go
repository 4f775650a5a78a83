// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"io"
	"os"

	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/util/safefs"
)

// IsFrom reports whether the backup is known to belong to the OpenBao on a machine. The evidence is a key that
// "omen backup setup" has created, and that both the machine and the backup know.
func (b *Backup) IsFrom(m Machine, dataDir string) (bool, error) {
	settings, _ := backupstate.ReadSettings(m.Path("/")) // a machine without the file has no such evidence
	if b.ArchivePath == "" {
		facts, err := inspectSnapshot(b.SnapshotPath, settings.KeyID)
		return facts.hasKey, err
	}
	if b.Manifest.KeyID == settings.KeyID {
		return true, nil
	}
	// OpenBao keeps the records of a machine's earlier keys.
	storage, err := os.Open(m.Path(dataDir + "/vault.db"))
	if err != nil {
		return false, safefs.IgnoreNotExist(err)
	}
	defer storage.Close()
	finder := newKeyFinder(b.Manifest.KeyID)
	_, err = io.Copy(finder, storage)
	return finder.isFound, err
}

// CountNodes returns the size that the cluster had at the time of the newest snapshot. That is the backup's own
// snapshot, or a later one in dir.
func (b *Backup) CountNodes(dir string) (int, error) {
	saved, _ := list(dir) // the directory may be lost
	for _, file := range saved {
		if !file.isSnapshot() || !file.time.After(b.Manifest.Time) {
			continue
		}
		if facts, err := inspectSnapshot(file.path, ""); err == nil {
			return facts.nodes, nil
		}
	}
	facts, err := inspectSnapshot(b.SnapshotPath, "")
	return facts.nodes, err
}
