// SPDX-License-Identifier: Apache-2.0

// Package safefs reads and writes small files safely. Reads have a size limit, and files are
// replaced atomically. Start reading at [Dir].
//
// [ReadFile], [ReadFileChecked] and [WriteFile] take a path. Use them only for files in directories
// that other users cannot modify. Access all other files through a Dir, which wraps a directory
// descriptor.
//
// A Dir provides these guarantees:
//
//   - An entry name must be a single path component. It is opened by openat2 with RESOLVE_BENEATH
//     and RESOLVE_NO_SYMLINKS. In a sandbox that blocks openat2, O_NOFOLLOW is used instead, which
//     is equivalent for a single component. A symlink that an attacker has planted therefore causes
//     an error and is never followed.
//   - A new file gets its final owner and mode before any data is written, and is fsynced before it
//     is closed. The caller fsyncs the directory with [Dir.Sync].
//   - A file is never modified by path, and never overwritten in place.
//   - Removal never descends more than one directory level.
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

// Dir is an open directory. The caller must close it after use.
type Dir struct {
	file *os.File
	path string // used only in error and log messages
}

// Open opens the directory at path, treating root as the root directory. Symlinks in path are
// followed, but cannot escape root. Following them is safe, because the administrator controls the
// path to a state directory.
func Open(root, path string) (*Dir, error) {
	base, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, pathError("open", root, err)
	}
	defer unix.Close(base)
	fd, err := OpenInRoot(base, path, unix.O_RDONLY|unix.O_DIRECTORY)
	return newDir(fd, filepath.Join(root, path), err)
}

func newDir(fd int, path string, err error) (*Dir, error) {
	if err != nil {
		return nil, pathError("open", path, err)
	}
	return &Dir{file: os.NewFile(uintptr(fd), path), path: path}, nil
}

// pathError wraps err in an fs.PathError. It returns nil if err is nil.
func pathError(op, path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: path, Err: err}
}

// Close closes the directory descriptor.
func (d *Dir) Close() error { return d.file.Close() }

// Path returns the path with which the directory was opened, for use in messages.
func (d *Dir) Path() string { return d.path }

// FD returns the directory descriptor, which is valid until Close is called.
func (d *Dir) FD() int { return int(d.file.Fd()) }

// ProcPath returns a path in /proc/self/fd that refers to the entry name through the open
// directory. Use it for system calls that do not accept a directory descriptor.
func (d *Dir) ProcPath(name string) string { return fmt.Sprintf("/proc/self/fd/%d/%s", d.FD(), name) }

// Sync fsyncs the directory, which makes changes to its entries durable.
func (d *Dir) Sync() error { return d.file.Sync() }

// withEntry calls fn if name is a single path component, and fails with fs.ErrInvalid otherwise. It
// adds op and the path of the entry to the error.
func (d *Dir) withEntry(op, name string, fn func() error) error {
	err := fs.ErrInvalid
	if isSinglePathComponent(name) {
		err = fn()
	}
	return pathError(op, d.path+"/"+name, err)
}

func isSinglePathComponent(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= 255 && !strings.ContainsAny(name, "/\x00")
}

func (d *Dir) open(op, name string, flags int, mode uint32) (fd int, err error) {
	err = d.withEntry(op, name, func() error {
		fd, err = openComponent(d.FD(), name, flags, mode)
		return err
	})
	return fd, err
}

// OpenSubdir opens the subdirectory name.
func (d *Dir) OpenSubdir(name string) (*Dir, error) {
	fd, err := d.open("open", name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	return newDir(fd, d.path+"/"+name, nil)
}

// Mkdir creates the subdirectory name with the given mode and owner, and opens it. It returns
// fs.ErrExist if name already exists.
func (d *Dir) Mkdir(name string, mode uint32, uid, gid int) (*Dir, error) {
	if err := d.withEntry("mkdir", name, func() error { return unix.Mkdirat(d.FD(), name, 0o700) }); err != nil {
		return nil, err
	}
	sub, err := d.OpenSubdir(name)
	if err != nil {
		return nil, err
	}
	if err := sub.Chown(mode, uid, gid); err != nil {
		return nil, errors.Join(err, sub.Close())
	}
	return sub, nil
}

// Chown sets the owner and mode of the directory itself.
func (d *Dir) Chown(mode uint32, uid, gid int) error { return setOwnerAndMode(d.file, mode, uid, gid) }

// setOwnerAndMode calls fchown before fchmod, because changing the owner can clear the setuid and
// setgid bits.
func setOwnerAndMode(file *os.File, mode uint32, uid, gid int) error {
	if err := file.Chown(uid, gid); err != nil {
		return err
	}
	return pathError("chmod", file.Name(), unix.Fchmod(int(file.Fd()), mode))
}

// InMemory reports whether the directory is on a tmpfs or ramfs.
func (d *Dir) InMemory() (bool, error) {
	var stat unix.Statfs_t
	err := unix.Fstatfs(d.FD(), &stat)
	return isMemoryFileSystem(&stat), pathError("statfs", d.path, err)
}

// Names returns the sorted names of the directory's entries.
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

// Kind is the file type of a directory entry.
type Kind int

// The kinds of directory entries. Other covers FIFOs, sockets and devices.
const (
	Absent Kind = iota
	RegularFile
	Directory
	Symlink
	Other
)

// Info describes a directory entry. For a symlink, it describes the symlink and not its target.
type Info struct {
	Kind     Kind
	Mode     uint32 // permission bits
	UID, GID int
}

// Stat returns information about the entry name without following a symlink. If the entry does not
// exist, Stat returns the kind [Absent] and no error.
func (d *Dir) Stat(name string) (Info, error) {
	var stat unix.Stat_t
	err := d.withEntry("stat", name, func() error { return unix.Fstatat(d.FD(), name, &stat, unix.AT_SYMLINK_NOFOLLOW) })
	if err != nil {
		return Info{}, IgnoreNotExist(err)
	}
	return infoFromStat(&stat), nil
}

// StatSelf returns information about the directory itself.
func (d *Dir) StatSelf() (Info, error) {
	var stat unix.Stat_t
	if err := unix.Fstat(d.FD(), &stat); err != nil {
		return Info{}, pathError("stat", d.path, err)
	}
	return infoFromStat(&stat), nil
}

// CheckMutable returns EPERM if the entry name has the immutable attribute. See also
// [FindImmutable].
func (d *Dir) CheckMutable(name string) error {
	return d.withEntry("replace", name, func() error {
		if isImmutable(d.FD(), name) {
			return unix.EPERM
		}
		return nil
	})
}

// FindImmutable returns the path that makes name immutable (see chattr(1)). The result is name if
// the file has the immutable attribute, the parent directory if that has the attribute, and ""
// otherwise.
func FindImmutable(name string) string {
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
	kind := Other
	switch stat.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		kind = RegularFile
	case unix.S_IFDIR:
		kind = Directory
	case unix.S_IFLNK:
		kind = Symlink
	}
	return Info{Kind: kind, Mode: stat.Mode & 0o7777, UID: int(stat.Uid), GID: int(stat.Gid)}
}

// IgnoreNotExist returns nil if err matches fs.ErrNotExist, and err otherwise.
func IgnoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Symlink creates name as a symlink to target. It returns fs.ErrExist if name already exists.
func (d *Dir) Symlink(target, name string) error {
	return d.withEntry("symlink", name, func() error { return unix.Symlinkat(target, d.FD(), name) })
}

// ReadLink returns the target of the symlink name.
func (d *Dir) ReadLink(name string) (string, error) {
	buf := make([]byte, unix.PathMax)
	size := 0
	err := d.withEntry("readlink", name, func() (err error) {
		size, err = unix.Readlinkat(d.FD(), name, buf)
		return err
	})
	return string(buf[:max(size, 0)]), err
}

// LinkInto hard-links an entry of d into the directory other. The parameter from is the existing
// name, and to is the new name. If the entry is a symlink, the symlink itself is linked and not its
// target. LinkInto returns fs.ErrExist if the new name already exists.
func (d *Dir) LinkInto(from string, other *Dir, to string) error {
	return d.withTwoEntries("link", from, other, to, func() error { return unix.Linkat(d.FD(), from, other.FD(), to, 0) })
}

// Rename renames an entry within d, atomically replacing any entry that has the new name.
func (d *Dir) Rename(from, to string) error { return d.RenameInto(from, d, to) }

// RenameInto is like [Dir.Rename], but moves the entry to the directory other.
func (d *Dir) RenameInto(from string, other *Dir, to string) error {
	return other.withTwoEntries("rename", to, d, from, func() error { return unix.Renameat2(d.FD(), from, other.FD(), to, 0) })
}

// Exchange atomically swaps two entries with RENAME_EXCHANGE. Not all file systems support this;
// see [IsExchangeUnsupported].
func (d *Dir) Exchange(name1, name2 string) error {
	return d.withTwoEntries("rename", name2, d, name1, func() error { return unix.Renameat2(d.FD(), name1, d.FD(), name2, unix.RENAME_EXCHANGE) })
}

// withTwoEntries is like withEntry, but also validates otherName, an entry of the directory other.
func (d *Dir) withTwoEntries(op, name string, other *Dir, otherName string, fn func() error) error {
	if !isSinglePathComponent(otherName) {
		return pathError(op, other.path+"/"+otherName, fs.ErrInvalid)
	}
	return d.withEntry(op, name, fn)
}

// IsExchangeUnsupported reports whether an error from [Dir.Exchange] means that the file system
// does not support RENAME_EXCHANGE, or that it cannot rename this directory at all (EXDEV).
func IsExchangeUnsupported(err error) bool {
	return errors.Is(err, unix.EXDEV) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS)
}

// Remove unlinks a file or symlink. It returns nil if name does not exist.
func (d *Dir) Remove(name string) error { return d.unlink(name, 0) }

// RemoveEmptyDir removes an empty directory. It returns nil if name does not exist.
func (d *Dir) RemoveEmptyDir(name string) error { return d.unlink(name, unix.AT_REMOVEDIR) }

func (d *Dir) unlink(name string, flags int) error {
	return IgnoreNotExist(d.withEntry("remove", name, func() error { return unix.Unlinkat(d.FD(), name, flags) }))
}

// RemoveDirIfEmpty is like [Dir.RemoveEmptyDir], but also returns nil if name is a non-empty directory or
// is not a directory.
func (d *Dir) RemoveDirIfEmpty(name string) error {
	err := d.RemoveEmptyDir(name)
	if errors.Is(err, unix.ENOTEMPTY) || errors.Is(err, os.ErrExist) || errors.Is(err, unix.ENOTDIR) {
		return nil
	}
	return err
}

// RemoveFlatDir removes the subdirectory name along with the files and symlinks in it. It does not
// recurse, and fails if the subdirectory contains another directory. It removes the entries in
// sorted order and stops at the first error. The generation package relies on that order.
func (d *Dir) RemoveFlatDir(name string) error {
	sub, err := d.OpenSubdir(name)
	if err != nil {
		return IgnoreNotExist(err)
	}
	defer sub.Close()
	names, err := sub.Names()
	if err != nil {
		return err
	}
	for _, entry := range names {
		if err := sub.Remove(entry); err != nil {
			return err
		}
	}
	return d.RemoveEmptyDir(name)
}
