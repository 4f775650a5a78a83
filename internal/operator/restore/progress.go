// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"encoding/json/v2"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/util/safefs"
)

// The files of an unfinished restore.
const (
	stateDir     = "/var/lib/omen-restore"
	progressFile = stateDir + "/progress.json"
	filesArchive = stateDir + "/files.tar" // the decrypted files
	loadedData   = stateDir + "/data"      // OpenBao's storage with the snapshot, never unsealed
	stagingDir   = stateDir + "/staging"

	progressVersion = 1
)

// progress exists from the operator's confirmation until the end of the restore.
type progress struct {
	Version  int             `json:"version"`
	BackupID string          `json:"backup_id"`
	Manifest backup.Manifest `json:"manifest"` // its signature was checked
	Started  time.Time       `json:"started"`

	IsInPlace bool `json:"in_place"`
	// IsSwapping is set before a restore in place first moves any of OpenBao's storage.
	IsSwapping bool `json:"swapping"`

	// A step that has put files in place never runs again, because the files may have changed since.
	HasFiles   bool `json:"has_files"`
	HasKeylime bool `json:"has_keylime"`
	// HasFleets is set once the steps that need the operator's login are done.
	HasFleets bool `json:"has_fleets"`

	// The remaining fields are for the summary.
	Namespaces        []string `json:"namespaces"` // of the fleets in OpenBao
	FleetFiles        []string `json:"fleet_files"`
	IsAutoUnsealStale bool     `json:"auto_unseal_stale"`
	Notes             []string `json:"notes"`
}

// readProgress returns nil if no restore is unfinished. A restore in place that has changed nothing does not count,
// because the operator may have stopped it on purpose. The next run then checks and asks again.
func readProgress(m backup.Machine) (*progress, error) {
	text, err := safefs.ReadFile(m.Path(progressFile), 4<<20)
	if err != nil {
		return nil, safefs.IgnoreNotExist(err)
	}
	p := new(progress)
	if err := json.Unmarshal(text, p); err != nil {
		return nil, fmt.Errorf("%s: %w", progressFile, err)
	}
	if p.Version != progressVersion {
		return nil, fmt.Errorf("%s has version %d, but this omen reads version %d", progressFile, p.Version, progressVersion)
	}
	if p.IsInPlace && !p.IsSwapping {
		return nil, nil
	}
	return p, nil
}

func requireProgress(m backup.Machine) (*progress, error) {
	p, err := readProgress(m)
	if err == nil && p == nil {
		return nil, fmt.Errorf("no restore has begun: %s: %w", progressFile, os.ErrNotExist)
	}
	return p, err
}

// save first flushes all file systems, so that it never records a step that a power cut could undo.
func (p *progress) save(m backup.Machine) error {
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	unix.Sync()
	return safefs.WriteFileSynced(m.Path(progressFile), text, 0o600)
}
