// SPDX-License-Identifier: Apache-2.0

package rundir

import (
	"errors"
	"io/fs"
	"os"
	"path"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// passMode is for others to pass and not to list, as the agent's own folders are.
const passMode = 0o711

// ErrNotMemory says that a secret would be written to a disk.
var ErrNotMemory = errors.New("not on a tmpfs")

// errOthers means that another user could replace our file.
var errOthers = errors.New("can be written by other users than root")

// Open opens a folder of root's below root, made when it is missing.
func Open(root, folder string) (*safefs.Dir, error) {
	dir, err := safefs.Open(root, folder)
	if errors.Is(err, fs.ErrNotExist) {
		dir, err = create(root, folder)
	}
	if err != nil {
		return nil, err
	}
	if err := check(dir); err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}

// Look says what Open would, and for a secret what WriteSecret would, and makes nothing.
func Look(root, folder string, secret bool) error {
	dir, err := safefs.Open(root, folder)
	if errors.Is(err, fs.ErrNotExist) {
		dir, err = safefs.Open(root, path.Dir(folder))
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := check(dir); err != nil || !secret {
		return err
	}
	return checkMemory(dir)
}

// create makes the folder in one that is root's too.
func create(root, folder string) (*safefs.Dir, error) {
	parent, err := safefs.Open(root, path.Dir(folder))
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	if err := check(parent); err != nil {
		return nil, err
	}
	dir, err := parent.Make(path.Base(folder), passMode, os.Geteuid(), os.Getegid())
	if errors.Is(err, fs.ErrExist) { // made beside us
		return parent.Sub(path.Base(folder))
	}
	return dir, err
}

func check(dir *safefs.Dir) error {
	info, err := dir.Self()
	if err != nil {
		return err
	}
	if info.UID != os.Geteuid() || info.Mode&0o022 != 0 {
		return errhint.Errorf("use a folder that belongs to root and that nobody else can write", "%s %w", dir.Path(), errOthers)
	}
	return nil
}

func checkMemory(dir *safefs.Dir) error {
	memory, err := dir.InMemory()
	if err == nil && !memory {
		err = errhint.Errorf("use a file on a tmpfs, such as below /run", "%s is %w", dir.Path(), ErrNotMemory)
	}
	return err
}

// WriteSecret puts a small secret into a folder in memory, whole and in one step, for
// its owner alone. A folder on another file system is ErrNotMemory.
func WriteSecret(root, file string, uid, gid int, content []byte) error {
	dir, err := Open(root, path.Dir(file))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := checkMemory(dir); err != nil {
		return err
	}
	return dir.Replace(safefs.File{Name: path.Base(file), Mode: 0o600, UID: uid, GID: gid, Content: content})
}

// RemoveSecret removes what WriteSecret wrote, which is in memory; what is not there is
// no error, also where nothing may be removed.
func RemoveSecret(root, file string) error {
	dir, err := safefs.Open(root, path.Dir(file))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	if info, err := dir.Stat(path.Base(file)); err != nil || info.Kind == safefs.Absent {
		return err
	}
	if err := check(dir); err != nil {
		return err
	}
	if err := checkMemory(dir); err != nil {
		return err
	}
	return dir.Remove(path.Base(file))
}
