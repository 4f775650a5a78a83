// SPDX-License-Identifier: Apache-2.0

package safefs

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Inside opens a path inside the folder root as if that were the root of all: links are
// followed, and cannot leave it.
//
// A sandbox with RestrictSUIDSGID= has no openat2, since a filter of system calls cannot
// look into what it is given. There the path is opened as usual, if root is the root of
// all: it is the same file.
func Inside(root int, name string, flags int) (int, error) {
	relative := cmp.Or(strings.TrimLeft(path.Clean("/"+name), "/"), ".")
	fd, err := openat2(root, relative, flags, 0, unix.RESOLVE_IN_ROOT)
	if isOpenat2Blocked(err) && isProcessRoot(root) {
		return retrySyscall(func() (int, error) { return unix.Open("/"+relative, flags|unix.O_CLOEXEC, 0) })
	}
	return fd, err
}

// ReadInside is ReadFile of a path inside the open folder root, see [Inside]. Only a regular
// file is opened for reading: others may wait, or lose something. What the kernel makes up has
// no size, and is not read.
func ReadInside(root int, name string, limit int64) ([]byte, error) {
	fd, err := Inside(root, name, unix.O_PATH)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil || stat.Mode&unix.S_IFMT != unix.S_IFREG || stat.Size == 0 {
		return nil, err
	}
	return ReadFile(fmt.Sprintf("/proc/self/fd/%d", fd), limit) // the very file that was looked at
}

// isProcessRoot reports that a folder is the root of this process.
func isProcessRoot(fd int) bool {
	var dirStat, rootStat unix.Stat_t
	return unix.Fstat(fd, &dirStat) == nil && unix.Stat("/", &rootStat) == nil && dirStat.Dev == rootStat.Dev && dirStat.Ino == rootStat.Ino
}

// openComponent opens a name, which is a single component, in a folder. Without openat2 it is
// as strict: one component leads out by a link alone, and none is followed.
func openComponent(dir int, name string, flags int, mode uint32) (int, error) {
	flags |= unix.O_NOFOLLOW
	fd, err := openat2(dir, name, flags, mode, unix.RESOLVE_BENEATH|unix.RESOLVE_NO_SYMLINKS)
	if isOpenat2Blocked(err) {
		return retrySyscall(func() (int, error) { return unix.Openat(dir, name, flags|unix.O_CLOEXEC, mode) })
	}
	return fd, err
}

// OpenPlain opens the directory at an absolute path and follows no link: the owner of a folder on
// the way must not choose where we write.
func OpenPlain(path string) (*Dir, error) {
	fd, err := openat2(unix.AT_FDCWD, path, unix.O_RDONLY|unix.O_DIRECTORY, 0, unix.RESOLVE_NO_SYMLINKS)
	if isOpenat2Blocked(err) {
		fd, err = openByComponent(path)
	}
	return newDir(fd, path, err)
}

// openByComponent is OpenPlain where there is no openat2: name by name, none of them a link.
func openByComponent(path string) (int, error) {
	dirFD, err := unix.Open("/", unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil || !strings.HasPrefix(path, "/") {
		return -1, errors.Join(unix.EINVAL, err)
	}
	for name := range strings.SplitSeq(strings.Trim(path, "/"), "/") {
		next, err := openComponent(dirFD, name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
		unix.Close(dirFD)
		if err != nil {
			return -1, err
		}
		dirFD = next
	}
	return dirFD, nil
}

func openat2(dir int, name string, flags int, mode uint32, resolve uint64) (int, error) {
	how := unix.OpenHow{Flags: uint64(flags) | unix.O_CLOEXEC, Mode: uint64(mode), Resolve: resolve | unix.RESOLVE_NO_MAGICLINKS}
	return retrySyscall(func() (int, error) { return unix.Openat2(dir, name, &how) })
}

// isOpenat2Blocked reports that a sandbox may have no openat2: systemd's answers ENOSYS, before version
// 248 EPERM. EPERM is also what a protected file says, and says to the other calls too.
func isOpenat2Blocked(err error) bool {
	return errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM)
}

// maxAttempts bounds how often a call is repeated: a lease can have the kernel ask for ever.
const maxAttempts = 1000

// retrySyscall repeats a call while the kernel asks for it (a rename ran beside).
func retrySyscall(call func() (int, error)) (fd int, err error) {
	for range maxAttempts {
		fd, err = call()
		if !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.EAGAIN) {
			break
		}
	}
	return fd, err
}

// ErrUntrusted means that a user other than root could have written a file, or redirected its path.
var ErrUntrusted = errors.New("can be written by other users than root")

// maxSymlinks bounds the links on one way, as the kernel does.
const maxSymlinks = 40

// Follow resolves an absolute path inside root as the kernel does, as long as only root can
// redirect it. Every folder on the way must be root's, also those that hold links: otherwise a user
// could choose among root's files. Follow returns how far it came, without links, and with an error
// the names that are left.
func Follow(root, path string) (resolved string, remaining []string, err error) {
	resolved, remaining = "/", strings.Split(path, "/")
	for symlinks := 0; len(remaining) > 0; {
		next := filepath.Join(resolved, remaining[0])
		target, err := readTrustedSymlink(root, resolved, next)
		switch {
		case err != nil:
			return resolved, remaining, err
		case target == "":
			resolved, remaining = next, remaining[1:]
			continue
		case symlinks == maxSymlinks:
			return resolved, remaining, pathError("follow", next, unix.ELOOP)
		case filepath.IsAbs(target):
			resolved = "/"
		}
		symlinks, remaining = symlinks+1, slices.Concat(strings.Split(target, "/"), remaining[1:])
	}
	return resolved, nil, nil
}

// readTrustedSymlink returns the target of an entry of a folder, "" if it is not a link. It returns
// ErrUntrusted if another user could have put it there.
func readTrustedSymlink(root, dir, entry string) (string, error) {
	dirInfo, err := os.Lstat(filepath.Join(root, dir))
	if err != nil {
		return "", err
	}
	// In a sticky folder such as /tmp, other users cannot replace root's entries.
	sticky := dirInfo.Mode()&os.ModeSticky != 0 && hasTrustedOwner(dirInfo)
	if err := OwnedByRoot(dir, dirInfo); err != nil && !sticky {
		return "", err
	}
	info, err := os.Lstat(filepath.Join(root, entry))
	switch {
	case err != nil || info.Mode()&os.ModeSymlink == 0:
		return "", err
	case sticky && !hasTrustedOwner(info):
		return "", fmt.Errorf("%s %w", entry, ErrUntrusted)
	}
	return os.Readlink(filepath.Join(root, entry))
}

// OwnedByRoot returns ErrUntrusted for a file that others than root can write.
func OwnedByRoot(path string, info os.FileInfo) error {
	if !hasTrustedOwner(info) || info.Mode().Perm()&0o022 != 0 {
		return fmt.Errorf("%s %w", path, ErrUntrusted)
	}
	return nil
}

// hasTrustedOwner also accepts the caller, so that an unprivileged user can run config check.
func hasTrustedOwner(info os.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && (stat.Uid == 0 || int(stat.Uid) == os.Geteuid())
}
