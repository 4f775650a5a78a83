// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

type files = map[string]string

func newMachine(t *testing.T, contents files) Machine {
	t.Helper()
	m := Machine{Root: t.TempDir()}
	for name, content := range contents {
		must.OK(t, os.MkdirAll(filepath.Dir(m.Path(name)), 0o755))
		must.OK(t, os.WriteFile(m.Path(name), []byte(content), 0o600))
	}
	return m
}

// collectFiles returns the regular files of a machine's archive, by their names in the tar file.
func collectFiles(t *testing.T, m Machine, manifest *Manifest) (saved files, err error) {
	t.Helper()
	var archive bytes.Buffer
	writer := tar.NewWriter(&archive)
	c := &collector{Machine: m, manifest: manifest}
	c.collect(t.Context(), writer)
	must.OK(t, writer.Close())
	saved = files{}
	for entries := tar.NewReader(&archive); ; {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return saved, errors.Join(c.failures...)
		}
		must.OK(t, err)
		if header.Typeflag == tar.TypeReg {
			saved[header.Name] = string(must.Get(io.ReadAll(entries))(t))
		}
	}
}
