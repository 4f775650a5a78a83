// SPDX-License-Identifier: Apache-2.0

package repo

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"funlab.casa/omen/tools/signing"
)

// A file is a named file in memory.
type file struct {
	name    string // relative to the directory that it is written to
	content []byte
}

func (f file) checksum() string { return fmt.Sprintf("%x", sha256.Sum256(f.content)) }

// An indexer returns the index files for packages of one format. The key may be nil.
type indexer func(packages []file, date time.Time, key *signing.Key) ([]file, error)

// Write creates a repository in dir from the .deb and .rpm files among paths, in that order.
// The indexes carry the given date. If key is nil, the repository is unsigned.
func Write(dir string, paths []string, date time.Time, key *signing.Key) error {
	for _, format := range []struct {
		dir, extension string
		index          indexer
	}{{"apt", ".deb", indexAPT}, {"rpm", ".rpm", indexRPM}} {
		packages, err := readFiles(paths, format.extension)
		if err != nil {
			return err
		}
		indexes, err := format.index(packages, date, key)
		if err != nil {
			return err
		}
		if err := writeFiles(filepath.Join(dir, format.dir), append(packages, indexes...)); err != nil {
			return err
		}
	}
	if key == nil {
		return nil
	}
	public, err := key.Public()
	if err != nil {
		return fmt.Errorf("export the public key: %w", err)
	}
	return writeFiles(dir, []file{{"omen.asc", public}})
}

func readFiles(paths []string, extension string) ([]file, error) {
	var files []file
	for _, path := range paths {
		if filepath.Ext(path) != extension {
			continue
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		files = append(files, file{filepath.Base(path), content})
	}
	return files, nil
}

func writeFiles(dir string, files []file) error {
	for _, f := range files {
		path := filepath.Join(dir, f.name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, f.content, 0o644); err != nil { //nolint:gosec // a web server must be able to read it
			return err
		}
	}
	return nil
}

// compress returns f as NAME.gz, without a name or time in the gzip header.
func compress(f file) (file, error) {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	if _, err := w.Write(f.content); err != nil {
		return file{}, err
	}
	if err := w.Close(); err != nil {
		return file{}, err
	}
	return file{f.name + ".gz", out.Bytes()}, nil
}
