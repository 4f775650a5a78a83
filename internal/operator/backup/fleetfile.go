// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"encoding/json/v2"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/util/safefs"
)

// appliedFleetsFile holds an appliedFleets.
const appliedFleetsFile = "/var/lib/omen/applied-fleets.json"

type appliedFleets struct {
	Version int         `json:"version"`
	Files   []FleetFile `json:"files"` // the most recent is last
}

// A FleetFile is the file of a fleet's last apply. It has the content too, because the operator may have
// applied a temporary file, or may be in the middle of an edit when the job runs.
type FleetFile struct {
	// Address and Namespace identify the fleet, so that an apply to staging does not replace production's file.
	Address   string `json:"address"`
	Namespace string `json:"namespace"`
	Path      string `json:"path"`
	Content   []byte `json:"content"`
}

// RecordFleetFile keeps a copy of a fleet file for the machine's backups.
func (m Machine) RecordFleetFile(file FleetFile) (err error) {
	if file.Path, err = filepath.Abs(file.Path); err != nil {
		return err
	}
	if info, err := os.Stat(file.Path); err != nil || !info.Mode().IsRegular() { // such as a pipe
		file.Path = "/root/fleet.toml"
	}
	files, err := m.FleetFiles()
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(old FleetFile) bool { return old.Address == file.Address && old.Namespace == file.Namespace })
	text, err := json.Marshal(appliedFleets{Version: formatVersion, Files: append(files, file)})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(m.Path(appliedFleetsFile)), 0o700); err != nil {
		return err
	}
	return safefs.WriteFileSynced(m.Path(appliedFleetsFile), text, 0o600)
}

// FleetFiles returns what [Machine.RecordFleetFile] has kept. The most recent file is last.
func (m Machine) FleetFiles() ([]FleetFile, error) {
	text, err := readOptional(m.Path(appliedFleetsFile))
	if err != nil || text == nil {
		return nil, err
	}
	var applied appliedFleets
	if err := json.Unmarshal(text, &applied); err != nil {
		return nil, fmt.Errorf("%s: %w", appliedFleetsFile, err)
	}
	return applied.Files, nil
}

func (c *collector) addFleetFiles() error {
	files, err := c.FleetFiles()
	if err != nil {
		return err
	}
	if len(files) == 0 && c.manifest.OpenBao != nil {
		c.leaveOut(`the fleet file, because root has not run "omen apply" on this machine since the backup was set up`)
	}
	c.addTree(MachineFiles, appliedFleetsFile, nil)
	return nil
}

// readOptional returns nil for a file that does not exist.
func readOptional(path string) ([]byte, error) {
	content, err := safefs.ReadFile(path, maxFileSize)
	return content, safefs.IgnoreNotExist(err)
}
