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

// ErrUnsafeFile means that an entry is not a regular file, or that it has unexpected hard links.
var ErrUnsafeFile = errors.New("not a regular file with one link")

// ErrTooLarge means that a file exceeds the caller's size limit.
var ErrTooLarge = errors.New("file too large")

// errNotRegular means that a path refers to something other than a regular file, such as a
// directory, a FIFO or a device.
var errNotRegular = errors.New("not a regular file")

// nonblockingFlags prevent open(2) from blocking on a FIFO, and from acquiring a controlling
// terminal.
const nonblockingFlags = unix.O_NONBLOCK | unix.O_NOCTTY

// File holds the name, metadata and entire content of a small regular file.
type File struct {
	Name     string
	Mode     uint32 // permission bits
	UID, GID int
	Content  []byte
}

// Create creates a new file. It sets the owner and mode, writes the content, and then calls fsync.
// It returns fs.ErrExist if the name already exists. If a later step fails, Create removes the
// partial file.
func (d *Dir) Create(f File) error { return d.create(f, (*os.File).Sync) }

func (d *Dir) create(f File, flush func(*os.File) error) error {
	fd, err := d.open("open", f.Name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), d.path+"/"+f.Name)
	err = setOwnerAndMode(file, f.Mode, f.UID, f.GID)
	if err == nil {
		_, err = file.Write(f.Content)
	}
	if err == nil {
		err = flush(file)
	}
	err = errors.Join(err, file.Close())
	if err != nil {
		removeErr := d.Remove(f.Name)
		return errors.Join(err, removeErr)
	}
	return nil
}

// Read reads the regular file name. It returns:
//
//   - [ErrUnsafeFile] if name is not a regular file or has more than one hard link
//   - [ErrTooLarge] if the file has more than limit bytes
//   - fs.ErrNotExist if name does not exist
func (d *Dir) Read(name string, limit int64) (File, error) { return d.read(name, limit, 1) }

// ReadHardLinked is like [Dir.Read], but accepts a link count of two. Use it for files that Omen
// has hard-linked as a backup for rollback.
func (d *Dir) ReadHardLinked(name string, limit int64) (File, error) { return d.read(name, limit, 2) }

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

// ChownFile sets the owner and mode of the file name, and fsyncs it. It returns [ErrUnsafeFile]
// unless name is a regular file with one hard link.
func (d *Dir) ChownFile(name string, mode uint32, uid, gid int) error {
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

// OpenAppend opens the file name for appending, and creates it if necessary. An existing entry must
// be a regular file with one hard link.
func (d *Dir) OpenAppend(name string, mode uint32) (*os.File, error) {
	file, _, err := d.openRegular("append to", name, 1, unix.O_WRONLY|unix.O_APPEND|unix.O_CREAT, mode)
	return file, err
}

// openRegular opens a regular file that has at most maxLinks hard links. It returns [ErrUnsafeFile]
// for any other entry.
func (d *Dir) openRegular(op, name string, maxLinks uint64, flags int, mode uint32) (*os.File, *unix.Stat_t, error) {
	fd, err := d.open(op, name, flags|nonblockingFlags, mode)
	if errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENXIO) {
		err = pathError(op, d.path+"/"+name, ErrUnsafeFile)
	}
	if err != nil {
		return nil, nil, err
	}
	file := os.NewFile(uintptr(fd), d.path+"/"+name)
	var stat unix.Stat_t
	err = unix.Fstat(fd, &stat)
	if err == nil && (stat.Mode&unix.S_IFMT != unix.S_IFREG || uint64(stat.Nlink) > maxLinks) { //nolint:unconvert // Nlink is a uint32 on some architectures
		err = ErrUnsafeFile
	}
	if err != nil {
		closeErr := file.Close()
		return nil, nil, errors.Join(pathError(op, file.Name(), err), closeErr)
	}
	return file, &stat, nil
}

// ReadFile reads a small regular file, following symlinks. If the file has more than limit bytes,
// ReadFile returns the first limit bytes and [ErrTooLarge].
func ReadFile(path string, limit int64) ([]byte, error) {
	data, _, err := readFile(path, 0, limit, func(fs.FileInfo) error { return nil })
	return data, err
}

// ReadFileChecked is like [ReadFile], but does not follow a symlink in the last component of path.
// It calls check before it reads any data, so that the caller can reject the file by its owner,
// mode or link count.
func ReadFileChecked(path string, limit int64, check func(fs.FileInfo) error) ([]byte, fs.FileInfo, error) {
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

// ReadAll reads r to the end. If r has more than limit bytes, ReadAll returns the first limit bytes
// and [ErrTooLarge].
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

// Replace atomically creates or replaces a file, so a reader sees either the old or the new
// content. Several processes may call it concurrently. The replacement survives a power failure
// once the caller has called [Dir.Sync].
func (d *Dir) Replace(f File) error { return d.replace(f, (*os.File).Sync) }

// ReplaceVia is like [Dir.Replace], but uses a fixed temporary file, so only one process may write
// at a time. It creates the file as tempName in tempDir and renames it into d. Both directories
// must be on the same file system. A temporary file that a killed process left behind is removed
// first.
func (d *Dir) ReplaceVia(tempDir *Dir, tempName string, f File) error {
	return d.replaceVia(tempDir, tempName, f, (*os.File).Sync)
}

// WriteFile atomically creates or replaces the file at path. The new file is owned by the effective
// user. Symlinks in the path of the parent directory are followed. WriteFile does not call fsync,
// so a power failure may leave the file empty.
func WriteFile(path string, content []byte, mode uint32) error {
	return writeFile(path, content, mode, func(*os.File) error { return nil })
}

// WriteFileSynced is like [WriteFile], but fsyncs the file before renaming it. After a power
// failure, the file has either its complete old content or its complete new content.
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

// OverwriteChecked overwrites an existing file in place. Use it for a locked file, whose inode must
// not change. A concurrent reader may see partial content.
//
// OverwriteChecked does not follow a symlink in the last component of path. It calls check before
// writing, so that the caller can reject the file.
func OverwriteChecked(path string, content []byte, check func(fs.FileInfo) error) error {
	file, _, err := openChecked(path, os.O_WRONLY|unix.O_NOFOLLOW, check)
	if err != nil {
		return err
	}
	_, err = file.WriteAt(content, 0)
	if err == nil {
		err = file.Truncate(int64(len(content)))
	}
	return errors.Join(err, file.Close())
}

// replaceMu serializes calls to replace. The name of the temporary file contains the PID, so it is
// not unique among the goroutines of this process.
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

// removeStaleTempFiles removes the temporary files that exited processes have left behind. Their
// names consist of tempPrefix and a PID.
func (d *Dir) removeStaleTempFiles(tempPrefix string) error {
	names, err := d.Names()
	if err != nil {
		return err
	}
	for _, name := range names {
		suffix, isTemp := strings.CutPrefix(name, tempPrefix)
		pid, parseErr := strconv.Atoi(suffix)
		if !isTemp || parseErr != nil {
			continue
		}
		// Signal 0 only tests whether the process exists.
		if !errors.Is(unix.Kill(pid, 0), unix.ESRCH) {
			continue
		}
		if err := d.Remove(name); err != nil {
			return err
		}
	}
	return nil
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
