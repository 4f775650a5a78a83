// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/util/safefs"
)

// fileMode lets every user read the metrics.
const fileMode = 0o644

// writeTextfile writes the text file, if one is configured. An error stops no renewal.
func (m *Metrics) writeTextfile() {
	if m.textfile == "" {
		return
	}
	text, err := m.Text()
	if err == nil {
		err = replaceFile(m.textfile, text)
	}
	if err != nil {
		m.log.Warn("cannot write the metrics file", "file", m.textfile, "error", err)
	}
}

// replaceFile puts a whole new file in the place of path by one rename, so that no
// reader sees half of one. Its folder may be another user's: no link is followed,
// neither on the way nor at the end, and what is at the place is never written to.
func replaceFile(path string, content []byte) error {
	dir, err := safefs.OpenPlain(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	name := filepath.Base(path)
	tempName := "." + name + ".new" // node_exporter passes it over
	file := safefs.File{Name: name, Mode: fileMode, UID: os.Geteuid(), GID: os.Getegid(), Content: content}
	return dir.ReplaceBy(dir, tempName, file)
}
