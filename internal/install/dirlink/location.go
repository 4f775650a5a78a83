// SPDX-License-Identifier: Apache-2.0

// Package dirlink manages the path through which services read a certificate set, such as
// /etc/keylime/certs. That path is either a managed symlink or the directory that existed before
// Omen.
//
// Start with [Location.State]. [Location.Link] creates the symlink, [Location.TakeOver] replaces
// the original directory with the symlink, and [Location.RestoreDir] reverses that. Both
// replacements are atomic if the file system supports RENAME_EXCHANGE.
//
// The caller copies the original files elsewhere first. The package compares the directory with
// that copy, and never removes a file that is missing from the copy. It never follows the symlink.
package dirlink

import (
	"errors"
	"path"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// ErrNotAdoptable means that the certificate set's path holds something that omen-agent must not
// replace.
var ErrNotAdoptable = errors.New("cannot be taken over")

// Location is the path through which services read a certificate set.
type Location struct {
	Dir    *safefs.Dir // open parent directory of the path
	Folder string      // the absolute path on the host
	Target string      // target of the managed symlink
}

func (l Location) name() string { return path.Base(l.Folder) }

// CleanupHint returns the hint for unexpected files at the certificate set's path.
func (l Location) CleanupHint() string {
	return "move the unrelated files out of " + l.Folder + ", and run the command again"
}

// TempLinkName returns the temporary name of the symlink before TakeOver exchanges it with the
// original directory. After the exchange, the directory has this name.
func (l Location) TempLinkName() string { return "." + l.name() + ".omen" }

// LegacyTempDirName returns the name to which omen-agent v0.1 moved the original directory on file
// systems without RENAME_EXCHANGE.
func (l Location) LegacyTempDirName() string { return "." + l.name() + ".omen-old" }

// RestoreDirName returns the temporary name under which an uninstallation rebuilds the original
// directory.
func (l Location) RestoreDirName() string { return "." + l.name() + ".omen-found" }

// State describes what exists at the certificate set's path.
type State int

// The possible states of the path.
const (
	Absent    State = iota
	Linked          // the path is the managed symlink
	Directory       // the path is the original directory
)

// State returns what exists at the certificate set's path. It returns [ErrNotAdoptable] for
// anything other than a directory or the managed symlink.
func (l Location) State() (State, error) {
	info, err := l.Dir.Stat(l.name())
	switch info.Kind {
	case safefs.Absent: // Stat also reports Absent when it fails
		return Absent, err
	case safefs.Directory:
		return Directory, nil
	case safefs.Symlink:
		target, err := l.Dir.ReadLink(l.name())
		if err != nil {
			return Absent, err
		}
		if target == l.Target {
			return Linked, nil
		}
		return Absent, errhint.Errorf("remove the symlink. If you still need the files that it points to, copy them first", "%s is a symlink to %s: %w", l.Folder, target, ErrNotAdoptable)
	}
	return Absent, errhint.Errorf(l.CleanupHint(), "%s is neither a directory nor a symlink: %w", l.Folder, ErrNotAdoptable)
}

// Link creates the symlink at the certificate set's path, which must not exist. If only the sync
// fails, created is true despite the error.
func (l Location) Link() (created bool, err error) {
	if err := l.Dir.Symlink(l.Target, l.name()); err != nil {
		return false, err
	}
	return true, l.Dir.Sync()
}

// RemoveIfLink removes the named entry from the parent directory if the entry is a symlink.
func (l Location) RemoveIfLink(name string) error {
	info, err := l.Dir.Stat(name)
	if err != nil || info.Kind != safefs.Symlink {
		return err
	}
	return l.Dir.Remove(name)
}
