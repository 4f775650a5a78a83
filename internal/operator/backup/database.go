// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"syscall"

	"github.com/gofrs/flock"

	"funlab.casa/omen/internal/util/diskspace"
	"funlab.casa/omen/internal/util/safefs"
)

// A database's copy is not encrypted, so it stays out of the backups' directory, which a site may copy whole.
const (
	copyParentDir  = "/var/tmp"
	copyDirPattern = "omen-backup.*"
	copyName       = "copy"
)

// addDatabase adds a copy of an SQLite database from one moment, whether or not its server runs.
func (c *collector) addDatabase(ctx context.Context, name, source string) error {
	original, err := os.Stat(source)
	if err != nil {
		return err
	}
	header, err := newHeader(KeylimeData, "/"+name, original)
	if err != nil {
		return err
	}
	file, err := c.copyDatabase(ctx, source)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	header.Size = info.Size()
	if err := c.files.WriteHeader(header); err != nil {
		return err
	}
	_, err = io.Copy(c.files, file)
	return err
}

// copyDatabase returns an open copy of a database. The copy has no name, so it ends with the process.
func (m Machine) copyDatabase(ctx context.Context, source string) (*os.File, error) {
	parent := m.Path(copyParentDir)
	if err := checkRoomForCopy(ctx, source, parent); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(parent, copyDirPattern)
	if err != nil {
		return nil, err
	}
	lock := newDirLock(dir)
	defer func() { _ = lock.Close() }() // the end of the process releases it too
	defer removeCopy(dir)
	if err := lock.Lock(); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, copyName)
	// SQLite's backup command starts again after each write of the verifier, and might never finish.
	if _, err := RunSQL(ctx, source, "VACUUM INTO '"+path+"'", "-readonly"); err != nil {
		return nil, err
	}
	return os.Open(path)
}

// checkRoomForCopy keeps a copy from filling the disk, which would stop OpenBao and the verifier.
func checkRoomForCopy(ctx context.Context, database, dir string) error {
	const usedBytes = "SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
	text, err := RunSQL(ctx, database, usedBytes, "-readonly")
	if err != nil {
		return err
	}
	size, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return fmt.Errorf("%s: read its size: %w", database, err)
	}
	space, err := diskspace.Of(dir)
	if err != nil {
		return err
	}
	if space.Free < size {
		return fmt.Errorf("a copy of %s needs %s in %s: %w", database, diskspace.Format(size), dir, syscall.ENOSPC)
	}
	return nil
}

var copyDirName = regexp.MustCompile(`^omen-backup\.[0-9]+$`)

// removeAbandonedCopies deletes the copies that killed jobs have left. A running job has locked its directory.
func (m Machine) removeAbandonedCopies() {
	dirs, _ := filepath.Glob(filepath.Join(m.Path(copyParentDir), copyDirPattern)) // the pattern is valid
	for _, dir := range dirs {
		info, err := os.Lstat(dir)
		isOwn := err == nil && info.IsDir() && safefs.CheckRootOwned(dir, info) == nil
		if !isOwn || !copyDirName.MatchString(info.Name()) {
			continue
		}
		lock := newDirLock(dir)
		if isAbandoned, _ := lock.TryLock(); isAbandoned { // after an error, the next job tries again
			removeCopy(dir)
		}
		_ = lock.Close() // the end of the process releases it too
	}
}

// removeCopy deletes only what SQLite creates. After an error, the next job tries again.
func removeCopy(dir string) {
	for _, name := range []string{copyName, copyName + "-journal", ""} {
		_ = os.Remove(filepath.Join(dir, name))
	}
}

func newDirLock(dir string) *flock.Flock { return flock.New(dir, flock.SetFlag(os.O_RDONLY)) }
