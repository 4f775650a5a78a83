// SPDX-License-Identifier: Apache-2.0

package dirlink

import (
	"errors"
	"io/fs"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// TakeOver replaces the original directory with the symlink, and then deletes the directory. The
// replacement is atomic if the file system supports RENAME_EXCHANGE.
//
// copied holds the caller's copy of the directory's files. If the directory contains anything else,
// TakeOver leaves it in place and fails.
func (l Location) TakeOver(copied []safefs.File) error {
	if err := l.Dir.Symlink(l.Target, l.TempLinkName()); err != nil {
		return err
	}
	err := l.Dir.Exchange(l.TempLinkName(), l.name())
	switch {
	case err == nil:
		err = l.removeCopiedDir(l.TempLinkName(), copied, func() error { return l.Dir.Exchange(l.TempLinkName(), l.name()) })
	case safefs.IsExchangeUnsupported(err):
		// Without an atomic exchange, the directory is removed first, so the path briefly does not
		// exist. If the installation is interrupted here, the next installation completes it with
		// ResumeTakeOver.
		err = l.removeCopiedDir(l.name(), copied, func() error { return nil })
		if err == nil {
			err = l.moveLinkIntoPlace()
		}
	}
	if err != nil {
		removeErr := l.RemoveIfLink(l.TempLinkName())
		return errors.Join(err, removeErr)
	}
	return l.Dir.Sync()
}

// moveLinkIntoPlace renames the temporary symlink to the certificate set's path. If the rename
// fails, it creates a new symlink there instead.
func (l Location) moveLinkIntoPlace() error {
	err := l.Dir.Rename(l.TempLinkName(), l.name())
	if err == nil {
		return nil
	}
	if linkErr := l.Dir.Symlink(l.Target, l.name()); linkErr != nil {
		return errors.Join(err, linkErr)
	}
	return l.Dir.Remove(l.TempLinkName())
}

// ResumeTakeOver completes a non-atomic TakeOver that was interrupted while deleting the original
// directory. It deletes the remaining files and moves the temporary symlink into place. It does
// nothing if no file was deleted yet, or if the directory contains a file that is not in copied.
func (l Location) ResumeTakeOver(copied []safefs.File) error {
	tempLink, err := l.Dir.Stat(l.TempLinkName())
	if err != nil || tempLink.Kind != safefs.Symlink {
		return err // err is nil if no takeover was in progress
	}
	if target, err := l.Dir.ReadLink(l.TempLinkName()); err != nil || target != l.Target {
		return err
	}
	existing, err := l.Dir.Stat(l.name())
	if err != nil || (existing.Kind != safefs.Directory && existing.Kind != safefs.Absent) {
		return err
	}
	if existing.Kind == safefs.Directory {
		remaining, err := l.readFiles(l.name())
		if safefs.Unreadable(err) {
			return err
		}
		partlyRemoved := err == nil && fileset.HasAll(copied, remaining) && !fileset.HasAll(remaining, copied)
		if !partlyRemoved {
			return nil
		}
		if err := l.Dir.RemoveFlatDir(l.name()); err != nil {
			return err
		}
	}
	if err := l.moveLinkIntoPlace(); err != nil {
		return err
	}
	return l.Dir.Sync()
}

// removeCopiedDir removes the named directory after verifying that all of its files are in copied.
// If the verification fails, it calls undo and removes nothing.
func (l Location) removeCopiedDir(name string, copied []safefs.File, undo func() error) error {
	if err := l.checkFullyCopied(name, copied); err != nil {
		undoErr := undo()
		return errors.Join(err, undoErr)
	}
	return l.Dir.RemoveFlatDir(name)
}

// checkFullyCopied syncs earlier renames to disk, and verifies that all files in the named
// directory are in copied.
func (l Location) checkFullyCopied(name string, copied []safefs.File) error {
	if err := l.Dir.Sync(); err != nil {
		return err
	}
	same, err := l.ContainsOnly(name, copied)
	if err != nil || same {
		return err
	}
	return errhint.Errorf("stop the program that writes there, such as a timer from an earlier manual setup, and run the command again",
		"%s changed while omen-agent was copying it: %w", l.Folder, ErrNotAdoptable)
}

// ContainsOnly reports whether every file in the named directory is also in copied, with the same
// content.
func (l Location) ContainsOnly(name string, copied []safefs.File) (bool, error) {
	files, err := l.readFiles(name)
	return err == nil && fileset.HasAll(copied, files), err
}

func (l Location) readFiles(name string) ([]safefs.File, error) {
	dir, err := l.Dir.OpenSubdir(name)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	return generation.ReadRegularFiles(dir)
}

// RestoreMissing recreates the copied files that are missing from the original directory. It does
// nothing unless that directory is still at the certificate set's path.
func (l Location) RestoreMissing(copied []safefs.File, original *record.OriginalDir) error {
	state, err := l.State()
	if err != nil || state != Directory {
		return err
	}
	dir, err := l.Dir.OpenSubdir(l.name())
	if err != nil {
		return err
	}
	defer dir.Close()
	for _, f := range copied {
		if createErr := dir.Create(original.WithOriginalOwnership(f)); !errors.Is(createErr, fs.ErrExist) {
			err = errors.Join(err, createErr)
		}
	}
	syncErr := dir.Sync() // sync even if some files could not be restored
	return errors.Join(err, syncErr)
}

// RestoreDir recreates the original directory under a temporary name, and then moves it to the
// certificate set's path. It replaces the symlink atomically if the file system supports that.
func (l Location) RestoreDir(state State, original *record.OriginalDir, files []safefs.File) error {
	if err := l.writeOriginalDir(original, files); err != nil {
		return err
	}
	name := l.RestoreDirName()
	link := l.name()
	if state == Linked {
		err := l.Dir.Exchange(name, link)
		if err == nil {
			return l.removeExchangedLink(name)
		}
		if !safefs.IsExchangeUnsupported(err) {
			return err
		}
		if err := l.Dir.Remove(link); err != nil {
			return err
		}
	}
	if err := l.Dir.Rename(name, link); err != nil {
		return err
	}
	return l.Dir.Sync()
}

// removeExchangedLink removes the symlink that an exchange has moved to name. It first makes the
// exchange durable, because a power failure could otherwise leave nothing at the certificate set's
// path.
func (l Location) removeExchangedLink(name string) error {
	if err := l.Dir.Sync(); err != nil {
		return err
	}
	if err := l.Dir.Remove(name); err != nil {
		return err
	}
	return l.Dir.Sync()
}

func (l Location) writeOriginalDir(original *record.OriginalDir, files []safefs.File) error {
	dir, err := l.Dir.Mkdir(l.RestoreDirName(), original.Mode, original.UID, original.GID)
	if err != nil {
		return err
	}
	defer dir.Close()
	for _, f := range files {
		if err := dir.Create(original.WithOriginalOwnership(f)); err != nil {
			return err
		}
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	return l.Dir.Sync()
}
