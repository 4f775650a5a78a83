// SPDX-License-Identifier: Apache-2.0

package safefs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// ErrNotPlain means that a name is not a regular file with exactly one link.
var ErrNotPlain = errors.New("not a regular file with one link")

// ErrTooLarge means that a file is larger than the reader accepts.
var ErrTooLarge = errors.New("file too large")

// errNotRegular means that a path leads to a folder, a pipe or a device.
var errNotRegular = errors.New("not a regular file")

// nonblockingFlags opens a file without waiting for a pipe's other end, or taking a terminal.
const nonblockingFlags = unix.O_NONBLOCK | unix.O_NOCTTY

// File is a small regular file, whole.
type File struct {
	Name     string
	Mode     uint32 // permission bits
	UID, GID int
	Content  []byte
}

// Create writes a file that does not exist yet: owner and mode first, then the content, then
// fsync. One that exists is fs.ErrExist; half a file is removed.
func (d *Dir) Create(f File) error { return d.create(f, (*os.File).Sync) }

func (d *Dir) create(f File, flush func(*os.File) error) error {
	fd, err := d.open("open", f.Name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), d.path+"/"+f.Name)
	if err = setOwnerAndMode(file, f.Mode, f.UID, f.GID); err == nil {
		_, err = file.Write(f.Content)
	}
	if err == nil {
		err = flush(file)
	}
	if err = errors.Join(err, file.Close()); err != nil {
		removeErr := d.Remove(f.Name)
		return errors.Join(err, removeErr)
	}
	return nil
}

// Read returns a regular file with one link and at most limit bytes.
// Others are ErrNotPlain or ErrTooLarge, a missing one is fs.ErrNotExist.
func (d *Dir) Read(name string, limit int64) (File, error) { return d.read(name, limit, 1) }

// ReadNamedTwice is Read for a file of which we keep a second name, to go back by.
func (d *Dir) ReadNamedTwice(name string, limit int64) (File, error) { return d.read(name, limit, 2) }

func (d *Dir) read(name string, limit int64, maxLinks uint64) (File, error) {
	file, stat, err := d.openRegular("read", name, maxLinks, unix.O_RDONLY, 0)
	if err != nil {
		return File{}, err
	}
	defer file.Close()
	content, err := readOpenFile(file, limit)
	if err != nil {
		return File{}, err
	}
	return File{Name: name, Mode: stat.Mode & 0o7777, UID: int(stat.Uid), GID: int(stat.Gid), Content: content}, nil
}

// Own sets owner and mode of a regular file with one link; others are
// ErrNotPlain.
func (d *Dir) Own(name string, mode uint32, uid, gid int) error {
	file, _, err := d.openRegular("chown", name, 1, unix.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := setOwnerAndMode(file, mode, uid, gid); err != nil {
		return err
	}
	return file.Sync()
}

// Append opens a regular file with one link to add to it, and makes a missing one.
func (d *Dir) Append(name string, mode uint32) (*os.File, error) {
	file, _, err := d.openRegular("append to", name, 1, unix.O_WRONLY|unix.O_APPEND|unix.O_CREAT, mode)
	return file, err
}

// openRegular opens a regular file with at most so many names; others are ErrNotPlain.
func (d *Dir) openRegular(op, name string, maxLinks uint64, flags int, mode uint32) (*os.File, *unix.Stat_t, error) {
	fd, err := d.open(op, name, flags|nonblockingFlags, mode)
	if errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENXIO) {
		err = pathError(op, d.path+"/"+name, ErrNotPlain)
	}
	if err != nil {
		return nil, nil, err
	}
	file := os.NewFile(uintptr(fd), d.path+"/"+name)
	var stat unix.Stat_t
	err = unix.Fstat(fd, &stat)
	if err == nil && (stat.Mode&unix.S_IFMT != unix.S_IFREG || uint64(stat.Nlink) > maxLinks) { //nolint:unconvert // 32 bits on some machines
		err = ErrNotPlain
	}
	if err != nil {
		return nil, nil, errors.Join(pathError(op, file.Name(), err), file.Close())
	}
	return file, &stat, nil
}

// ReadFile reads a small regular file; links are followed. Of one with more than limit
// bytes it returns the beginning, with ErrTooLarge.
func ReadFile(path string, limit int64) ([]byte, error) {
	data, _, err := readFile(path, 0, limit, func(fs.FileInfo) error { return nil })
	return data, err
}

// ReadVetted is ReadFile where a link at the end of path is not followed, and vet refuses
// a file by its owner, mode or names before a byte of it is read.
func ReadVetted(path string, limit int64, check func(fs.FileInfo) error) ([]byte, fs.FileInfo, error) {
	return readFile(path, unix.O_NOFOLLOW, limit, check)
}

func readFile(path string, flags int, limit int64, check func(fs.FileInfo) error) ([]byte, fs.FileInfo, error) {
	file, info, err := openChecked(path, os.O_RDONLY|flags, check)
	if err != nil {
		return nil, nil, err
	}
	defer file.Close()
	data, err := readOpenFile(file, limit)
	return data, info, err
}

func openChecked(path string, flags int, check func(fs.FileInfo) error) (*os.File, fs.FileInfo, error) {
	file, err := os.OpenFile(path, flags|nonblockingFlags, 0)
	if err != nil {
		return nil, nil, err
	}
	info, err := file.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = pathError("open", path, errNotRegular)
	}
	if err == nil {
		err = check(info)
	}
	if err != nil {
		return nil, nil, errors.Join(err, file.Close())
	}
	return file, info, nil
}

// ReadAll reads what is open already, with the bound of ReadFile.
func ReadAll(r io.Reader, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err == nil && int64(len(data)) > limit {
		return data[:limit], fmt.Errorf("%w: more than %d bytes", ErrTooLarge, limit)
	}
	return data, err
}

func readOpenFile(file *os.File, limit int64) ([]byte, error) {
	data, err := ReadAll(file, limit)
	if errors.Is(err, ErrTooLarge) {
		err = fmt.Errorf("%s: %w", file.Name(), err)
	}
	return data, err
}

// Replace puts a whole file in the place of what has its name: a reader sees the old one
// or the new one. Several processes may do so at once. After Sync it outlasts a power cut.
func (d *Dir) Replace(f File) error { return d.replace(f, (*os.File).Sync) }

// ReplaceBy is Replace for a folder in which one process writes at a time: the file is written
// as waiting in the folder by, on the same file system, over what a killed process left there,
// and renamed.
func (d *Dir) ReplaceBy(tempDir *Dir, tempName string, f File) error {
	return d.replaceVia(tempDir, tempName, f, (*os.File).Sync)
}

// WriteFile replaces the file at path by one of this user's; links to its folder are
// followed. It waits for no disk: a power cut may leave the file empty.
func WriteFile(path string, content []byte, mode uint32) error {
	return writeFile(path, content, mode, func(*os.File) error { return nil })
}

// WriteFileSynced is WriteFile for what is to be whole after a power cut, old or new.
func WriteFileSynced(path string, content []byte, mode uint32) error {
	return writeFile(path, content, mode, (*os.File).Sync)
}

func writeFile(path string, content []byte, mode uint32, flush func(*os.File) error) error {
	dirPath := filepath.Dir(path)
	file, err := os.OpenFile(dirPath, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	dir := &Dir{file: file, path: dirPath}
	defer dir.Close()
	return dir.replace(File{Name: filepath.Base(path), Mode: mode, UID: os.Geteuid(), GID: os.Getegid(), Content: content}, flush)
}

// OverwriteVetted writes into the file itself, for one that is locked; a reader can see a part.
// Links are not followed, and vet can refuse the file first.
func OverwriteVetted(path string, content []byte, check func(fs.FileInfo) error) error {
	file, _, err := openChecked(path, os.O_WRONLY|unix.O_NOFOLLOW, check)
	if err != nil {
		return err
	}
	if _, err = file.WriteAt(content, 0); err == nil {
		err = file.Truncate(int64(len(content)))
	}
	return errors.Join(err, file.Close())
}

// replaceMu is held while this process has a file under the name of its number.
var replaceMu sync.Mutex

func (d *Dir) replace(f File, flush func(*os.File) error) error {
	replaceMu.Lock()
	defer replaceMu.Unlock()
	tempPrefix := "." + f.Name + ".new-"
	if err := d.removeStaleTempFiles(tempPrefix); err != nil {
		return err
	}
	return d.replaceVia(d, tempPrefix+strconv.Itoa(os.Getpid()), f, flush)
}

// removeStaleTempFiles removes the unfinished files of processes that have ended.
func (d *Dir) removeStaleTempFiles(tempPrefix string) error {
	names, err := d.Names()
	for _, name := range names {
		suffix, isTemp := strings.CutPrefix(name, tempPrefix)
		pid, parseErr := strconv.Atoi(suffix)
		if err == nil && isTemp && parseErr == nil && errors.Is(unix.Kill(pid, 0), unix.ESRCH) {
			err = d.Remove(name)
		}
	}
	return err
}

func (d *Dir) replaceVia(tempDir *Dir, tempName string, f File, flush func(*os.File) error) error {
	name := f.Name
	f.Name = tempName
	if err := tempDir.Remove(tempName); err != nil {
		return err
	}
	if err := tempDir.create(f, flush); err != nil {
		return err
	}
	if err := tempDir.RenameInto(tempName, d, name); err != nil {
		removeErr := tempDir.Remove(tempName)
		return errors.Join(err, removeErr)
	}
	return nil
}
