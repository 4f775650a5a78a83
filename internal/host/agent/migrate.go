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

// Releases up to v0.2 have a file for each part of the memory. The first update removes them. So
// a file that exists is the newest word on its part, also after a downgrade and another upgrade.

const announcementsFileName = "announced.json"

// readLegacyFile reads one of those files, and ignores any other.
func (f *stateFile) readLegacyFile(dir, name string) (err error) {
	path := filepath.Join(dir, name)
	switch certificate, hasNames := strings.CutPrefix(name, "names-"); {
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
		if err = statedir.ReadJSON(path, &names); names != nil {
			setKey(&f.Names, strings.TrimSuffix(certificate, ".json"), *names)
		}
	default:
		return nil
	}
	f.legacyFiles = append(f.legacyFiles, name)
	return err
}

// removeLegacyFiles removes the old files. Announcements keep a copy in their old file while they last,
// because they are the only part that a host cannot recover after a downgrade or a power cut.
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
