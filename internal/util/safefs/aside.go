// SPDX-License-Identifier: Apache-2.0

package safefs

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"

	"golang.org/x/sys/unix"
)

// maxMovedEntries limits how many damaged entries with the same base name a directory can hold.
const maxMovedEntries = 100

// MoveAside moves the entry name to the directory dest and returns its new path. The new name is
// the first of <base>.bad, <base>.bad.1 and so on that is unused. The caller must hold a lock that
// covers both directories.
func (d *Dir) MoveAside(name string, dest *Dir, base string) (string, error) {
	for n := range maxMovedEntries {
		target := base + ".bad"
		if n > 0 {
			target = fmt.Sprintf("%s.%d", target, n)
		}
		info, err := dest.Stat(target)
		if err != nil {
			return "", err
		}
		if info.Kind != Absent {
			continue
		}
		if err := d.RenameInto(name, dest, target); err != nil {
			return "", err
		}
		return dest.path + "/" + target, dest.Sync()
	}
	return "", pathError("move aside", dest.path+"/"+base+".bad", fs.ErrExist)
}

// An AsideMover moves damaged entries to the directory in its Into field, and logs each move. An
// example of a damaged entry is a directory where a file is expected.
type AsideMover struct {
	Into   *Dir
	Prefix string // prepended to the name of each moved entry
	Log    *slog.Logger
}

// Move moves the entry name from dir to m.Into, and logs a warning.
func (m AsideMover) Move(dir *Dir, name string) error {
	newPath, err := dir.MoveAside(name, m.Into, m.Prefix+name)
	if err != nil {
		return err
	}
	m.Log.Warn("moved damaged state aside; delete it when you no longer need it", "path", dir.path+"/"+name, "to", newPath)
	return nil
}

// MoveIf moves the entry name aside if its kind is one of wrongKinds. The caller does not need to
// hold a lock. MoveIf locks dir with flock and checks the entry again, so that it never moves an
// entry that another process has just recreated.
func (m AsideMover) MoveIf(dir *Dir, name string, wrongKinds ...Kind) error {
	info, err := dir.Stat(name)
	if err != nil || !slices.Contains(wrongKinds, info.Kind) {
		return err
	}
	if err := unix.Flock(dir.FD(), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return pathError("lock", dir.path, err)
	}
	info, err = dir.Stat(name)
	if err == nil && slices.Contains(wrongKinds, info.Kind) {
		err = m.Move(dir, name)
	}
	unlockErr := pathError("unlock", dir.path, unix.Flock(dir.FD(), unix.LOCK_UN))
	return errors.Join(err, unlockErr)
}
