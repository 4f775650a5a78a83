// SPDX-License-Identifier: Apache-2.0

package auditlog

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/safefs"
)

// accessFile holds the access of the directory, for the time after its loss.
const accessFile = "/var/lib/omen/audit-directory.json"

// access is what a site may give the directory, so that a log shipper can read it.
type access struct {
	Version int    `json:"version"`
	GID     uint32 `json:"gid"`
	Mode    uint32 `json:"mode"`
}

// repairDirectory creates a missing directory, and gives the directory and the log back to OpenBao's user.
func repairDirectory(owner account.Account) (repairs []string, err error) {
	if err := os.MkdirAll(filepath.Dir(logDir), 0o755); err != nil {
		return nil, err
	}
	mkdirErr := os.Mkdir(logDir, 0o700)
	if mkdirErr != nil && !errors.Is(mkdirErr, fs.ErrExist) {
		return nil, mkdirErr
	}
	dir, err := openDirectory()
	if errors.Is(err, errForeignSymlink) {
		_, err := os.Stat(logDir)
		return nil, err
	}
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	if mkdirErr == nil {
		return []string{"created " + logDir}, setAccess(dir, owner)
	}
	for _, name := range []string{".", logName} {
		isRepaired, err := giveBack(dir, name, owner)
		if err != nil {
			return repairs, err
		}
		if isRepaired {
			repairs = append(repairs, "gave "+filepath.Join(logDir, name)+" back to the user "+owner.Name)
		}
	}
	_ = recordAccess(dir) // a full disk must not keep OpenBao on a deleted log, and the next run tries again
	return repairs, nil
}

var errForeignSymlink = errors.New("the symlink does not belong to root")

// openDirectory follows only a symlink that root has created, as to a larger disk. On Ubuntu, the user syslog
// can write to /var/log, and must not make root give away another directory.
func openDirectory() (*os.File, error) {
	fd, stat, err := openEntry(unix.AT_FDCWD, logDir)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", logDir, err)
	}
	defer unix.Close(fd)
	if stat.Mode&unix.S_IFMT != unix.S_IFLNK {
		return os.OpenFile(logDir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	}
	if stat.Uid != 0 {
		return nil, errForeignSymlink
	}
	buffer := make([]byte, unix.PathMax)
	length, err := unix.Readlinkat(fd, "", buffer)
	if err != nil {
		return nil, fmt.Errorf("read the symlink %s: %w", logDir, err)
	}
	target := string(buffer[:length])
	if !filepath.IsAbs(target) {
		target = filepath.Dir(logDir) + "/" + target
	}
	return os.OpenFile(target, os.O_RDONLY|unix.O_DIRECTORY, 0)
}

// openEntry returns a descriptor of the entry itself, even if that is a symlink.
func openEntry(dir int, name string) (fd int, stat unix.Stat_t, err error) {
	if fd, err = unix.Openat(dir, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err != nil {
		return -1, stat, err
	}
	if err := unix.Fstat(fd, &stat); err != nil {
		unix.Close(fd)
		return -1, stat, err
	}
	return fd, stat, nil
}

// giveBack changes the owner of an entry that OpenBao cannot write to, as after mkdir, touch or chown -R by root.
// It keeps the group and the mode.
func giveBack(dir *os.File, name string, owner account.Account) (isRepaired bool, err error) {
	path := filepath.Join(logDir, name)
	fd, stat, err := openEntry(int(dir.Fd()), name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("open %s: %w", path, err)
	}
	defer unix.Close(fd)
	if !needsOwner(stat, owner) {
		return false, nil
	}
	if err := unix.Fchownat(fd, "", owner.UID, -1, unix.AT_EMPTY_PATH); err != nil {
		return false, fmt.Errorf("give %s to the user %s: %w", path, owner.Name, err)
	}
	return true, nil
}

func needsOwner(stat unix.Stat_t, owner account.Account) bool {
	if owner.UID == 0 || int(stat.Uid) == owner.UID {
		return false
	}
	if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		isInGroup := int(stat.Gid) == owner.GID || slices.Contains(owner.Groups, int(stat.Gid))
		mayWriteAsGroup := isInGroup && stat.Mode&0o020 != 0
		return !mayWriteAsGroup && stat.Mode&0o002 == 0
	}
	// OpenBao sets the mode of its log, so it must own that file. It could have linked the name to a file of root.
	return stat.Mode&unix.S_IFMT == unix.S_IFREG && stat.Nlink == 1
}

// setAccess gives a new directory the group and the mode of the lost one, or else makes it private.
func setAccess(dir *os.File, owner account.Account) error {
	wanted, isRecorded := readAccess()
	if !isRecorded {
		wanted = access{GID: uint32(owner.GID), Mode: 0o700} //nolint:gosec // an ID has 32 bits
	}
	if err := dir.Chown(owner.UID, int(wanted.GID)); err != nil {
		return err
	}
	return os.NewSyscallError("fchmod", unix.Fchmod(int(dir.Fd()), wanted.Mode|0o700))
}

// readAccess treats a damaged file as missing, because OpenBao needs its directory more than a log shipper does.
func readAccess() (recorded access, ok bool) {
	text, err := safefs.ReadFile(accessFile, 1024)
	if err != nil {
		return recorded, false
	}
	err = json.Unmarshal(text, &recorded)
	return recorded, err == nil && recorded.Version == 1
}

func recordAccess(dir *os.File) error {
	var stat unix.Stat_t
	if err := unix.Fstat(int(dir.Fd()), &stat); err != nil {
		return err
	}
	current := access{Version: 1, GID: stat.Gid, Mode: stat.Mode &^ unix.S_IFMT}
	if recorded, _ := readAccess(); recorded == current {
		return nil
	}
	text, err := json.Marshal(current)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(accessFile), 0o700); err != nil {
		return err
	}
	return safefs.WriteFileSynced(accessFile, text, 0o600)
}
