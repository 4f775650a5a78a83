// SPDX-License-Identifier: Apache-2.0

// Package safefs reads and writes small files: what is read has a bound, and what is
// written stands in its place whole or not at all.
//
// ReadFile, ReadVetted and WriteFile take a path, for files in folders that other users cannot
// change. All others are read and written below one directory descriptor, a Dir.
//
// Every name below a Dir is a single component, resolved by openat2 with RESOLVE_BENEATH
// and RESOLVE_NO_SYMLINKS, or, in a sandbox without openat2, with O_NOFOLLOW, which
// for one component is the same: a link planted in the way is an error and never a
// detour. A file gets its final owner and mode before its first byte, and is
// fsynced before it is closed; a directory is fsynced by Sync.
// A Dir never follows a link below the directory, never changes a file
// by path, never overwrites one in place and never removes more than one level.
package safefs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Dir is an open directory. Close it after use.
type Dir struct {
	file *os.File
	path string // for messages only
}

// Open opens the directory path inside root. Links on the way are followed but
// cannot leave root: the way down to a state directory is the administrator's.
func Open(root, path string) (*Dir, error) {
	base, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, pathError("open", root, err)
	}
	defer unix.Close(base)
	fd, err := Inside(base, path, unix.O_RDONLY|unix.O_DIRECTORY)
	return newDir(fd, filepath.Join(root, path), err)
}

func newDir(fd int, path string, err error) (*Dir, error) {
	if err != nil {
		return nil, pathError("open", path, err)
	}
	return &Dir{file: os.NewFile(uintptr(fd), path), path: path}, nil
}

// pathError adds operation and path to an error; nil stays nil.
func pathError(op, path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: path, Err: err}
}

// Close gives the descriptor back.
func (d *Dir) Close() error { return d.file.Close() }

// Path is the directory's path as it was opened, for messages.
func (d *Dir) Path() string { return d.path }

// FD is the descriptor, valid until Close.
func (d *Dir) FD() int { return int(d.file.Fd()) }

// Proc is a path by which the entry name is reached through the open directory, for
// calls of the system that take no descriptor.
func (d *Dir) Proc(name string) string { return fmt.Sprintf("/proc/self/fd/%d/%s", d.FD(), name) }

// Sync makes the directory's entries durable.
func (d *Dir) Sync() error { return d.file.Sync() }

// withEntry runs a system call on an entry, if its name is a single component.
func (d *Dir) withEntry(op, name string, fn func() error) error {
	err := fs.ErrInvalid
	if isComponent(name) {
		err = fn()
	}
	return pathError(op, d.path+"/"+name, err)
}

func isComponent(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= 255 && !strings.ContainsAny(name, "/\x00")
}

func (d *Dir) open(op, name string, flags int, mode uint32) (fd int, err error) {
	err = d.withEntry(op, name, func() error {
		fd, err = openComponent(d.FD(), name, flags, mode)
		return err
	})
	return fd, err
}

// Sub opens the directory name.
func (d *Dir) Sub(name string) (*Dir, error) {
	fd, err := d.open("open", name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	return newDir(fd, d.path+"/"+name, nil)
}

// Make creates and opens the directory name; one that exists is fs.ErrExist.
func (d *Dir) Make(name string, mode uint32, uid, gid int) (*Dir, error) {
	if err := d.withEntry("mkdir", name, func() error { return unix.Mkdirat(d.FD(), name, 0o700) }); err != nil {
		return nil, err
	}
	sub, err := d.Sub(name)
	if err != nil {
		return nil, err
	}
	if err := sub.Chown(mode, uid, gid); err != nil {
		return nil, errors.Join(err, sub.Close())
	}
	return sub, nil
}

// Chown sets owner and mode of the directory itself.
func (d *Dir) Chown(mode uint32, uid, gid int) error { return setOwnerAndMode(d.file, mode, uid, gid) }

// setOwnerAndMode sets the owner first, because chown clears bits of the mode.
func setOwnerAndMode(file *os.File, mode uint32, uid, gid int) error {
	if err := file.Chown(uid, gid); err != nil {
		return err
	}
	return pathError("chmod", file.Name(), unix.Fchmod(int(file.Fd()), mode))
}

// InMemory reports that what is written into the directory is kept in memory alone.
func (d *Dir) InMemory() (bool, error) {
	var stat unix.Statfs_t
	err := unix.Fstatfs(d.FD(), &stat)
	return stat.Type == unix.TMPFS_MAGIC || stat.Type == unix.RAMFS_MAGIC, pathError("statfs", d.path, err)
}

// Names lists the entries, sorted.
func (d *Dir) Names() ([]string, error) {
	fd, err := openComponent(d.FD(), ".", unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, pathError("open", d.path, err)
	}
	reopened := os.NewFile(uintptr(fd), d.path)
	defer reopened.Close()
	names, err := reopened.Readdirnames(-1)
	slices.Sort(names)
	return names, err
}

// Kind of an entry.
type Kind int

// What an entry can be.
const (
	Absent Kind = iota
	Plain
	Folder
	Link
	Other
)

// Info describes an entry without following it.
type Info struct {
	Kind     Kind
	Mode     uint32 // permission bits
	UID, GID int
}

// Stat describes name; an absent entry is no error.
func (d *Dir) Stat(name string) (Info, error) {
	var stat unix.Stat_t
	err := d.withEntry("stat", name, func() error { return unix.Fstatat(d.FD(), name, &stat, unix.AT_SYMLINK_NOFOLLOW) })
	if err != nil {
		return Info{}, IgnoreAbsent(err)
	}
	return infoFromStat(&stat), nil
}

// Self describes the directory itself.
func (d *Dir) Self() (Info, error) {
	var stat unix.Stat_t
	if err := unix.Fstat(d.FD(), &stat); err != nil {
		return Info{}, pathError("stat", d.path, err)
	}
	return infoFromStat(&stat), nil
}

// Changeable returns EPERM for an immutable entry; see Protected.
func (d *Dir) Changeable(name string) error {
	return d.withEntry("replace", name, func() error {
		if isImmutable(d.FD(), name) {
			return unix.EPERM
		}
		return nil
	})
}

// Protected returns the file or its folder if that is immutable (chattr(1)), else "".
func Protected(name string) string {
	for _, path := range []string{name, filepath.Dir(name)} {
		if isImmutable(unix.AT_FDCWD, path) {
			return path
		}
	}
	return ""
}

func isImmutable(dir int, name string) bool {
	var stat unix.Statx_t
	err := unix.Statx(dir, name, unix.AT_SYMLINK_NOFOLLOW, 0, &stat)
	return err == nil && stat.Attributes&unix.STATX_ATTR_IMMUTABLE != 0
}

func infoFromStat(stat *unix.Stat_t) Info {
	kind, ok := map[uint32]Kind{unix.S_IFREG: Plain, unix.S_IFDIR: Folder, unix.S_IFLNK: Link}[stat.Mode&unix.S_IFMT]
	if !ok {
		kind = Other
	}
	return Info{Kind: kind, Mode: stat.Mode & 0o7777, UID: int(stat.Uid), GID: int(stat.Gid)}
}

// IgnoreAbsent is err, unless it says that something is not there.
func IgnoreAbsent(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Symlink makes name a link to target; a name that exists is fs.ErrExist.
func (d *Dir) Symlink(target, name string) error {
	return d.withEntry("symlink", name, func() error { return unix.Symlinkat(target, d.FD(), name) })
}

// ReadLink returns the text of the link name.
func (d *Dir) ReadLink(name string) (string, error) {
	buf, size := make([]byte, unix.PathMax), 0
	err := d.withEntry("readlink", name, func() (err error) {
		size, err = unix.Readlinkat(d.FD(), name, buf)
		return err
	})
	return string(buf[:max(size, 0)]), err
}

// LinkInto gives the entry from a second name in the directory other; a link gets one
// itself, and is not followed. A name that exists is fs.ErrExist.
func (d *Dir) LinkInto(from string, other *Dir, to string) error {
	return d.withTwoEntries("link", from, other, to, func() error { return unix.Linkat(d.FD(), from, other.FD(), to, 0) })
}

// Rename moves from to to, replacing it in one step.
func (d *Dir) Rename(from, to string) error { return d.RenameInto(from, d, to) }

// RenameInto moves from into the directory other as to, replacing it.
func (d *Dir) RenameInto(from string, other *Dir, to string) error {
	return other.withTwoEntries("rename", to, d, from, func() error { return unix.Renameat2(d.FD(), from, other.FD(), to, 0) })
}

// Exchange swaps two entries in one step, where the file system can: see CannotExchange.
func (d *Dir) Exchange(name1, name2 string) error {
	return d.withTwoEntries("rename", name2, d, name1, func() error { return unix.Renameat2(d.FD(), name1, d.FD(), name2, unix.RENAME_EXCHANGE) })
}

// withTwoEntries is call for two entries.
func (d *Dir) withTwoEntries(op, name string, other *Dir, otherName string, fn func() error) error {
	if !isComponent(otherName) {
		return pathError(op, other.path+"/"+otherName, fs.ErrInvalid)
	}
	return d.withEntry(op, name, fn)
}

// CannotExchange reports whether err says that the file system has no exchange
// (or, with EXDEV, that it cannot move this directory at all).
func CannotExchange(err error) bool {
	return errors.Is(err, unix.EXDEV) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS)
}

// Remove unlinks a file or link; an absent one is no error.
func (d *Dir) Remove(name string) error { return d.unlink(name, 0) }

// RemoveEmpty removes an empty directory; an absent one is no error.
func (d *Dir) RemoveEmpty(name string) error { return d.unlink(name, unix.AT_REMOVEDIR) }

func (d *Dir) unlink(name string, flags int) error {
	return IgnoreAbsent(d.withEntry("remove", name, func() error { return unix.Unlinkat(d.FD(), name, flags) }))
}

// RemoveIfEmpty removes an empty directory; a missing one, one in use, or something else in its
// place is no error.
func (d *Dir) RemoveIfEmpty(name string) error {
	err := d.RemoveEmpty(name)
	if errors.Is(err, unix.ENOTEMPTY) || errors.Is(err, os.ErrExist) || errors.Is(err, unix.ENOTDIR) {
		return nil
	}
	return err
}

// RemoveFlat removes a directory with its files and links; a directory in it is an error.
func (d *Dir) RemoveFlat(name string) error {
	sub, err := d.Sub(name)
	if err != nil {
		return IgnoreAbsent(err)
	}
	defer sub.Close()
	names, err := sub.Names()
	for _, entry := range names {
		if err == nil {
			err = sub.Remove(entry)
		}
	}
	if err != nil {
		return err
	}
	return d.RemoveEmpty(name)
}
