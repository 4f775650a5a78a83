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

// maxAsideEntries bounds how many damaged entries of one name a directory keeps.
const maxAsideEntries = 100

// MoveAside moves the entry name into the directory into, under the first free name of base.bad,
// base.bad.1 and so on. It returns the new path. The caller holds a lock that covers both directories.
func (d *Dir) MoveAside(name string, dest *Dir, base string) (string, error) {
	for n := range maxAsideEntries {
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

// An Aside is a directory that receives entries of the wrong type, and the log that reports them.
type Aside struct {
	Into   *Dir
	Prefix string // of the names that entries get there
	Log    *slog.Logger
}

// Move moves an entry of dir aside, and logs a warning.
func (m Aside) Move(dir *Dir, name string) error {
	newPath, err := dir.MoveAside(name, m.Into, m.Prefix+name)
	if err != nil {
		return err
	}
	m.Log.Warn("moved damaged state aside; delete it when you no longer need it", "path", dir.path+"/"+name, "to", newPath)
	return nil
}

// MoveIf moves an entry of dir aside if it has one of the wrong kinds. Callers need no lock: MoveIf
// locks dir, so that it never moves an entry that another process has just recreated.
func (m Aside) MoveIf(dir *Dir, name string, wrongKinds ...Kind) error {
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
