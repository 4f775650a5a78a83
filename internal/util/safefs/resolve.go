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
	if isWithheld(err) && isRoot(root) {
		return again(func() (int, error) { return unix.Open("/"+relative, flags|unix.O_CLOEXEC, 0) })
	}
	return fd, err
}

// ReadInside is ReadFile of a path inside the open folder root, see [Inside]. Only a regular
// file is opened for reading: others may wait, or lose something. What the kernel makes up has
// no size, and is not read.
func ReadInside(root int, name string, limit int64) ([]byte, error) {
	found, err := Inside(root, name, unix.O_PATH)
	if err != nil {
		return nil, err
	}
	defer unix.Close(found)
	var stat unix.Stat_t
	if err := unix.Fstat(found, &stat); err != nil || stat.Mode&unix.S_IFMT != unix.S_IFREG || stat.Size == 0 {
		return nil, err
	}
	return ReadFile(fmt.Sprintf("/proc/self/fd/%d", found), limit) // the very file that was looked at
}

// isRoot reports that a folder is the root of this process.
func isRoot(fd int) bool {
	var here, root unix.Stat_t
	return unix.Fstat(fd, &here) == nil && unix.Stat("/", &root) == nil && here.Dev == root.Dev && here.Ino == root.Ino
}

// openName opens a name, which is a single component, in a folder. Without openat2 it is
// as strict: one component leads out by a link alone, and none is followed.
func openName(dir int, name string, flags int, mode uint32) (int, error) {
	flags |= unix.O_NOFOLLOW
	fd, err := openat2(dir, name, flags, mode, unix.RESOLVE_BENEATH|unix.RESOLVE_NO_SYMLINKS)
	if isWithheld(err) {
		return again(func() (int, error) { return unix.Openat(dir, name, flags|unix.O_CLOEXEC, mode) })
	}
	return fd, err
}

// OpenPlain opens the directory at an absolute path and follows no link: the owner of a folder on
// the way must not choose where we write.
func OpenPlain(path string) (*Dir, error) {
	fd, err := openat2(unix.AT_FDCWD, path, unix.O_RDONLY|unix.O_DIRECTORY, 0, unix.RESOLVE_NO_SYMLINKS)
	if isWithheld(err) {
		fd, err = walk(path)
	}
	return opened(fd, path, err)
}

// walk is OpenPlain where there is no openat2: name by name, none of them a link.
func walk(path string) (int, error) {
	at, err := unix.Open("/", unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil || !strings.HasPrefix(path, "/") {
		return -1, errors.Join(unix.EINVAL, err)
	}
	for name := range strings.SplitSeq(strings.Trim(path, "/"), "/") {
		next, err := openName(at, name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
		unix.Close(at)
		if err != nil {
			return -1, err
		}
		at = next
	}
	return at, nil
}

func openat2(dir int, name string, flags int, mode uint32, resolve uint64) (int, error) {
	how := unix.OpenHow{Flags: uint64(flags) | unix.O_CLOEXEC, Mode: uint64(mode), Resolve: resolve | unix.RESOLVE_NO_MAGICLINKS}
	return again(func() (int, error) { return unix.Openat2(dir, name, &how) })
}

// isWithheld reports that a sandbox may have no openat2: systemd's answers ENOSYS, before version
// 248 EPERM. EPERM is also what a protected file says, and says to the other calls too.
func isWithheld(err error) bool { return errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM) }

// mostTries bounds how often a call is repeated: a lease can have the kernel ask for ever.
const mostTries = 1000

// again repeats a call while the kernel asks for it (a rename ran beside).
func again(call func() (int, error)) (fd int, err error) {
	for range mostTries {
		fd, err = call()
		if !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.EAGAIN) {
			break
		}
	}
	return fd, err
}

// ErrUntrusted means that a user other than root could have written a file, or redirected its path.
var ErrUntrusted = errors.New("can be written by other users than root")

// maxLinks bounds the links on one way, as the kernel does.
const maxLinks = 40

// Follow resolves an absolute path inside root as the kernel does, as long as only root can
// redirect it. Every folder on the way must be root's, also those that hold links: otherwise a user
// could choose among root's files. Follow returns how far it came, without links, and with an error
// the names that are left.
func Follow(root, path string) (at string, left []string, err error) {
	at, left = "/", strings.Split(path, "/")
	for links := 0; len(left) > 0; {
		next := filepath.Join(at, left[0])
		target, err := trustedLink(root, at, next)
		switch {
		case err != nil:
			return at, left, err
		case target == "":
			at, left = next, left[1:]
			continue
		case links == maxLinks:
			return at, left, pathError("follow", next, unix.ELOOP)
		case filepath.IsAbs(target):
			at = "/"
		}
		links, left = links+1, slices.Concat(strings.Split(target, "/"), left[1:])
	}
	return at, nil, nil
}

// trustedLink returns the target of an entry of a folder, "" if it is not a link. It returns
// ErrUntrusted if another user could have put it there.
func trustedLink(root, folder, entry string) (string, error) {
	above, err := os.Lstat(filepath.Join(root, folder))
	if err != nil {
		return "", err
	}
	// In a sticky folder such as /tmp, other users cannot replace root's entries.
	sticky := above.Mode()&os.ModeSticky != 0 && rootOwns(above)
	if err := OwnedByRoot(folder, above); err != nil && !sticky {
		return "", err
	}
	info, err := os.Lstat(filepath.Join(root, entry))
	switch {
	case err != nil || info.Mode()&os.ModeSymlink == 0:
		return "", err
	case sticky && !rootOwns(info):
		return "", fmt.Errorf("%s %w", entry, ErrUntrusted)
	}
	return os.Readlink(filepath.Join(root, entry))
}

// OwnedByRoot returns ErrUntrusted for a file that others than root can write.
func OwnedByRoot(path string, info os.FileInfo) error {
	if !rootOwns(info) || info.Mode().Perm()&0o022 != 0 {
		return fmt.Errorf("%s %w", path, ErrUntrusted)
	}
	return nil
}

// rootOwns also accepts the caller, so that an unprivileged user can run config check.
func rootOwns(info os.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && (stat.Uid == 0 || int(stat.Uid) == os.Geteuid())
}
