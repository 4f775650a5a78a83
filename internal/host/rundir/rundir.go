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

// dirMode is for others to pass and not to list, as the agent's own folders are.
const dirMode = 0o711

// ErrNotMemory says that a secret would be written to a disk.
var ErrNotMemory = errors.New("not on a tmpfs")

// errWritableByOthers means that another user could replace our file.
var errWritableByOthers = errors.New("can be written by other users than root")

// Open opens a folder of root's below root, made when it is missing.
func Open(root, dirPath string) (*safefs.Dir, error) {
	dir, err := safefs.Open(root, dirPath)
	if errors.Is(err, fs.ErrNotExist) {
		dir, err = create(root, dirPath)
	}
	if err != nil {
		return nil, err
	}
	if err := checkOwnerAndMode(dir); err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}

// Look says what Open would, and for a secret what WriteSecret would, and makes nothing.
func Look(root, dirPath string, forSecret bool) error {
	dir, err := safefs.Open(root, dirPath)
	if errors.Is(err, fs.ErrNotExist) {
		dir, err = safefs.Open(root, path.Dir(dirPath))
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := checkOwnerAndMode(dir); err != nil || !forSecret {
		return err
	}
	return checkTmpfs(dir)
}

// create makes the folder in one that is root's too.
func create(root, dirPath string) (*safefs.Dir, error) {
	parent, err := safefs.Open(root, path.Dir(dirPath))
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	if err := checkOwnerAndMode(parent); err != nil {
		return nil, err
	}
	dir, err := parent.Make(path.Base(dirPath), dirMode, os.Geteuid(), os.Getegid())
	if errors.Is(err, fs.ErrExist) { // made beside us
		return parent.Sub(path.Base(dirPath))
	}
	return dir, err
}

func checkOwnerAndMode(dir *safefs.Dir) error {
	info, err := dir.Self()
	if err != nil {
		return err
	}
	if info.UID != os.Geteuid() || info.Mode&0o022 != 0 {
		return errhint.Errorf("use a folder that belongs to root and that nobody else can write", "%s %w", dir.Path(), errWritableByOthers)
	}
	return nil
}

func checkTmpfs(dir *safefs.Dir) error {
	inMemory, err := dir.InMemory()
	if err == nil && !inMemory {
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
	if err := checkTmpfs(dir); err != nil {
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
	if err := checkOwnerAndMode(dir); err != nil {
		return err
	}
	if err := checkTmpfs(dir); err != nil {
		return err
	}
	return dir.Remove(path.Base(file))
}
