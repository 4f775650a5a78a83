// SPDX-License-Identifier: Apache-2.0

// Package statedir reads, writes and locks the files in the agent's state directory.
//
// Start with [ReadJSON] and [IsUnreadable]. Together they distinguish a missing file, a corrupt file
// that may be replaced, and an unreadable file that may still be intact. [Lock] serializes writers
// across processes.
package statedir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"funlab.casa/omen/internal/util/safefs"
)

// MaxFileSize is the size limit of a state file, in bytes.
const MaxFileSize = 4 << 20

// ReadJSON decodes the file at path into dst. It leaves dst unchanged if the file is missing or
// corrupt. A missing file is not an error.
func ReadJSON[T any](path string, dst *T) error {
	data, err := safefs.ReadFile(path, MaxFileSize)
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	var value T
	if err := json.Unmarshal(data, &value); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	*dst = value
	return nil
}

// IsUnreadable reports whether err comes from a failed system call. Unlike a corrupt file, a file
// that cannot be read may be intact.
func IsUnreadable(err error) bool { return errors.As(err, new(syscall.Errno)) }

// List returns the names in a directory. A directory that does not exist counts as empty.
func List(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names, safefs.IgnoreNotExist(err)
}

// MayExist reports whether a file exists or cannot be examined.
func MayExist(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// ReplaceDurably atomically replaces the file at path, and then syncs its directory.
func ReplaceDurably(path string, file safefs.File) error {
	dir, err := safefs.Open("/", filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	file.Name = filepath.Base(path)
	if err := dir.Replace(file); err != nil {
		return err
	}
	return dir.Sync()
}
