// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/util/safefs"
)

// fileMode lets every user read the metrics.
const fileMode = 0o644

// writeTextfile writes the metrics file, if one is configured. It returns no errors, so that they
// cannot stop a renewal.
func (m *Metrics) writeTextfile() {
	if m.textfile == "" {
		return
	}
	text, err := m.Text()
	if err == nil {
		err = replaceFile(m.textfile, text)
	}
	m.writeErr = err
	if err != nil {
		m.log.Warn("cannot write the metrics file", "file", m.textfile, "error", err)
	}
}

// replaceFile atomically replaces the file at path, so that readers never see partial content.
// Because the directory may belong to another user, it follows no symlinks in any element of path
// and never writes into an existing file.
func replaceFile(path string, content []byte) error {
	dir, err := safefs.OpenNoSymlinks(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	name := filepath.Base(path)
	if err := checkReplaceable(dir, name); err != nil {
		return err
	}
	tempName := "." + name + ".new" // node_exporter ignores this name
	file := safefs.File{Name: name, Mode: fileMode, UID: os.Geteuid(), GID: os.Getegid(), Content: content}
	return dir.ReplaceVia(dir, tempName, file)
}

var errForeignFile = errors.New("the file has content that omen-agent did not write, so omen-agent leaves it")

// checkReplaceable returns an error if replacing the named file would destroy another program's content.
func checkReplaceable(dir *safefs.Dir, name string) error {
	existing, err := dir.Read(name, agent.MaxMetricsFileSize)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, safefs.ErrUnsafeFile): // a link's content has another name
		return nil
	case errors.Is(err, safefs.ErrTooLarge):
		return errForeignFile
	case err != nil:
		return err
	case len(existing.Content) > 0 && !bytes.Contains(existing.Content, []byte(agent.MetricsMarker)):
		return errForeignFile
	}
	return nil
}
