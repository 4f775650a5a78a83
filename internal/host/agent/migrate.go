// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/util/safefs"
)

// Releases up to v0.2 store each part of the state in a separate file, and the first update of
// status.json removes those legacy files. A legacy file that exists therefore takes precedence over
// status.json, even after a downgrade and another upgrade.

// announcementsFileName is the legacy state file for announcements.
const announcementsFileName = "announced.json"

// readLegacyFile merges a legacy state file into f. It ignores files with other names.
func (f *stateFile) readLegacyFile(dir, name string) (err error) {
	path := filepath.Join(dir, name)
	certificate, hasNames := strings.CutPrefix(name, "names-")
	switch {
	case name == announcementsFileName:
		err = statedir.ReadJSON(path, &f.Announced)
	case name == "applied.json":
		err = statedir.ReadJSON(path, &f.Applied)
	case name == "refused.json":
		err = statedir.ReadJSON(path, &f.Cooldown)
	case name == "sinks.json":
		err = statedir.ReadJSON(path, &f.Sinks)
	case hasNames:
		var names *roleNames
		err = statedir.ReadJSON(path, &names)
		if names != nil {
			setKey(&f.Names, strings.TrimSuffix(certificate, ".json"), *names)
		}
	default:
		return nil
	}
	f.legacyFiles = append(f.legacyFiles, name)
	return err
}

// removeLegacyFiles removes the legacy state files. While announcements exist, it keeps a copy of
// them in their legacy file, because they are the only state that a host cannot recover after a
// downgrade or a power failure.
func (f *stateFile) removeLegacyFiles(dir string) error {
	var errs []error // the files are independent of each other
	for _, name := range f.legacyFiles {
		if name != announcementsFileName || len(f.Announced) == 0 {
			errs = append(errs, os.Remove(filepath.Join(dir, name)))
		}
	}
	if len(f.Announced) > 0 {
		errs = append(errs, f.writeAnnouncements(dir))
	}
	return errors.Join(errs...)
}

func (f *stateFile) writeAnnouncements(dir string) error {
	data, err := json.Marshal(f.Announced)
	if err != nil {
		return err
	}
	path := filepath.Join(dir, announcementsFileName)
	if old, _ := safefs.ReadFile(path, statedir.MaxFileSize); bytes.Equal(old, data) {
		return nil
	}
	return safefs.WriteFileSynced(path, data, 0o600)
}
