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

const announcedName = "announced.json"

// readOld reads one of those files, and ignores any other.
func (m *memory) readOld(folder, name string) (err error) {
	path := filepath.Join(folder, name)
	switch certificate, hasNames := strings.CutPrefix(name, "names-"); {
	case name == announcedName:
		err = statedir.ReadJSON(path, &m.Announced)
	case name == "applied.json":
		err = statedir.ReadJSON(path, &m.Applied)
	case name == "refused.json":
		err = statedir.ReadJSON(path, &m.Cooldown)
	case name == "sinks.json":
		err = statedir.ReadJSON(path, &m.Sinks)
	case hasNames:
		var names *roleNames
		if err = statedir.ReadJSON(path, &names); names != nil {
			put(&m.Names, strings.TrimSuffix(certificate, ".json"), *names)
		}
	default:
		return nil
	}
	m.oldFiles = append(m.oldFiles, name)
	return err
}

// replaceOld removes the old files. Announcements keep a copy in their old file while they last,
// because they are the only part that a host cannot recover after a downgrade or a power cut.
func (m *memory) replaceOld(folder string) error {
	var errs []error // the files are independent of each other
	for _, name := range m.oldFiles {
		if name != announcedName || len(m.Announced) == 0 {
			errs = append(errs, os.Remove(filepath.Join(folder, name)))
		}
	}
	if len(m.Announced) > 0 {
		errs = append(errs, m.writeAnnounced(folder))
	}
	return errors.Join(errs...)
}

func (m *memory) writeAnnounced(folder string) error {
	text, err := json.Marshal(m.Announced)
	if err != nil {
		return err
	}
	path := filepath.Join(folder, announcedName)
	if old, _ := safefs.ReadFile(path, statedir.MaxFileSize); bytes.Equal(old, text) {
		return nil
	}
	return safefs.WriteFileSynced(path, text, 0o600)
}
