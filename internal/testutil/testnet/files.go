// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strconv"

	"golang.org/x/sys/unix"
)

// open opens a path relative to the host's root. RESOLVE_IN_ROOT makes absolute symlinks resolve to
// the host's files, never to those of the test machine.
func (h *Host) open(name string, flags int, mode fs.FileMode) (*os.File, error) {
	how := &unix.OpenHow{Flags: uint64(flags) | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
	if flags&unix.O_CREAT != 0 {
		how.Mode = uint64(mode.Perm())
	}
	for {
		fd, err := unix.Openat2(int(h.root.Fd()), name, how)
		if errors.Is(err, unix.EINTR) || errors.Is(err, unix.EAGAIN) {
			continue
		}
		if err != nil {
			return nil, &fs.PathError{Op: "open", Path: h.Name + ":" + name, Err: err}
		}
		return os.NewFile(uintptr(fd), h.Name+":"+name), nil
	}
}

// RootDir returns a path to the host's root directory, for code that resolves all paths below a
// given root.
func (h *Host) RootDir() string { return "/proc/" + strconv.Itoa(h.pid) + "/root" }

// ReadFile returns the content of a file on the host.
func (h *Host) ReadFile(name string) ([]byte, error) {
	file, err := h.open(name, unix.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	return io.ReadAll(file)
}

// Exists reports whether a path exists on the host. It follows symlinks.
func (h *Host) Exists(name string) bool {
	file, err := h.open(name, unix.O_PATH, 0)
	if err == nil {
		err = file.Close()
	}
	return err == nil
}

// Stat is like [os.Stat] for a path on the host. The result's Sys method returns a *syscall.Stat_t.
func (h *Host) Stat(name string) (fs.FileInfo, error) { return h.stat(name, 0) }

// Lstat is like [os.Lstat] for a path on the host.
func (h *Host) Lstat(name string) (fs.FileInfo, error) { return h.stat(name, unix.O_NOFOLLOW) }

func (h *Host) stat(name string, flags int) (fs.FileInfo, error) {
	file, err := h.open(name, unix.O_PATH|flags, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	return file.Stat()
}

// ReadDir returns the entries of a directory on the host, in directory order.
func (h *Host) ReadDir(name string) ([]fs.DirEntry, error) {
	dir, err := h.open(name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = dir.Close() }()
	return dir.ReadDir(-1)
}

// Readlink returns the target of a symlink on the host.
func (h *Host) Readlink(name string) (string, error) {
	file, err := h.open(name, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return "", err
	}
	defer func() { _ = file.Close() }()
	target := make([]byte, 4096)
	n, err := unix.Readlinkat(int(file.Fd()), "", target)
	if err != nil {
		return "", &fs.PathError{Op: "readlink", Path: h.Name + ":" + name, Err: err}
	}
	return string(target[:n]), nil
}

// WriteFile writes a file on the host that is owned by root. It creates missing parent directories
// with mode 0755.
func (h *Host) WriteFile(name string, data []byte, mode fs.FileMode) error {
	return h.WriteFileAs(name, data, mode, 0, 0)
}

// WriteFileAs is like [Host.WriteFile], but sets the file's owner and group.
func (h *Host) WriteFileAs(name string, data []byte, mode fs.FileMode, uid, gid int) error {
	if err := h.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}
	file, err := h.open(name, unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(data)
	if err == nil {
		err = file.Chmod(mode)
	}
	if err == nil {
		err = file.Chown(uid, gid)
	}
	return errors.Join(err, file.Close())
}

// MkdirAll creates a directory on the host, along with any missing parents. New directories are
// owned by root.
func (h *Host) MkdirAll(name string, mode fs.FileMode) error {
	if h.Exists(name) {
		return nil
	}
	if err := h.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}
	parent, err := h.open(path.Dir(name), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = parent.Close() }()
	if err := unix.Mkdirat(int(parent.Fd()), path.Base(name), 0o700); err != nil {
		return fmt.Errorf("make %s:%s: %w", h.Name, name, err)
	}
	return unix.Fchmodat(int(parent.Fd()), path.Base(name), uint32(mode.Perm()), 0)
}
