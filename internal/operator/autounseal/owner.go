// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// A unitOwner identifies the systemd unit that must own OpenBao's listener. A certificate is not
// enough to identify OpenBao, because other services on the node may have a certificate from the
// same CA for the same address.
//
// The check reads the cgroup file system instead of calling systemd, because the sandbox of
// omen-auto-unseal.service has no access to D-Bus.
type unitOwner struct {
	root string // see [Machine.Root]
	unit string
}

// errUnverifiedOwner means that the other end of a connection could not be verified to belong to
// OpenBao's unit.
var errUnverifiedOwner = errors.New("refusing to send key shares")

const (
	cgroupMount  = "/sys/fs/cgroup"
	rootCgroupID = 1
)

// verify returns an error unless the socket at the other end of conn belongs to the unit.
func (o unitOwner) verify(conn *net.TCPConn) error {
	const hint = "name OpenBao's unit with --unit. OpenBao must run in that unit and listen in this machine's network namespace, " +
		"without a proxy or port forwarding in between"
	owns := false
	peer, err := findPeer(conn)
	if err == nil {
		owns, err = o.owns(peer)
	}
	if err != nil {
		return errhint.Errorf(hint, "%w: cannot tell whether the listener at %s belongs to %s: %w", errUnverifiedOwner, conn.RemoteAddr(), o.unit, err)
	}
	if !owns {
		return errhint.Errorf("stop the other program at that port, or "+hint,
			"%w: the listener at %s (user ID %d) does not belong to %s", errUnverifiedOwner, conn.RemoteAddr(), peer.uid, o.unit)
	}
	return nil
}

// owns reports whether the socket was created in the unit's cgroup or in a cgroup below it.
//
// If the socket's cgroup is unknown, owns instead reports whether the socket's user runs one of the
// unit's processes. The kernel does not report the cgroup before Linux 5.8, or if systemd uses only
// cgroup v1. In the hybrid layout, it may report the root cgroup for every socket.
func (o unitOwner) owns(peer peerSocket) (bool, error) {
	hierarchy, version2 := o.hierarchy()
	cgroups, err := unitCgroups(hierarchy, o.unit)
	if err != nil {
		return false, err
	}
	if len(cgroups) == 0 {
		// Without systemd, there is no unit to compare with. Root is then the only safe owner,
		// because root can unseal the shares with the TPM anyway.
		_, err := os.Stat(filepath.Join(hierarchy, "system.slice"))
		if errors.Is(err, fs.ErrNotExist) && peer.uid == 0 {
			return true, nil
		}
		return false, fmt.Errorf("the unit has no cgroup in %s", hierarchy)
	}
	for _, cgroup := range cgroups {
		var ok bool
		if version2 && peer.cgroup > rootCgroupID {
			ok, err = cgroupHasID(cgroup, peer.cgroup)
		} else {
			ok, err = cgroupHasUser(cgroup, peer.uid)
		}
		if ok || safefs.IgnoreNotExist(err) != nil { // ignore child cgroups that were just removed
			return ok, err
		}
	}
	return false, nil
}

// hierarchy returns the mount point of the cgroup hierarchy in which systemd tracks its units.
func (o unitOwner) hierarchy() (path string, version2 bool) {
	mount := filepath.Join(o.root, cgroupMount)
	for _, path := range []string{mount, filepath.Join(mount, "unified")} {
		var info unix.Statfs_t
		err := unix.Statfs(path, &info)
		if err == nil && info.Type == unix.CGROUP2_SUPER_MAGIC {
			return path, true
		}
	}
	return filepath.Join(mount, "systemd"), false
}

// unitCgroups returns the cgroup of a system unit and all cgroups below it. It descends only into
// slices, which root controls. Below any other unit, such as user@1000.service, an unprivileged
// user can create a cgroup with any name.
func unitCgroups(slice, unit string) (cgroups []string, err error) {
	entries, err := os.ReadDir(slice)
	if err != nil {
		return nil, safefs.IgnoreNotExist(err)
	}
	for _, entry := range entries {
		var found []string
		path := filepath.Join(slice, entry.Name())
		name := strings.TrimPrefix(entry.Name(), "_") // systemd escapes names that clash with the kernel's files
		switch {
		case !entry.IsDir():
		case name == unit:
			found, err = subtree(path)
		case strings.HasSuffix(name, ".slice"):
			found, err = unitCgroups(path, unit)
		}
		if err != nil {
			return nil, err
		}
		cgroups = append(cgroups, found...)
	}
	return cgroups, nil
}

// subtree returns a directory and all directories below it.
func subtree(top string) (dirs []string, err error) {
	err = filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error { //nolint:gosec // top is a directory of the cgroup file system
		if err == nil && entry.IsDir() {
			dirs = append(dirs, path)
		}
		return safefs.IgnoreNotExist(err)
	})
	return dirs, err
}

// cgroupHasID reports whether a v2 cgroup has the given ID, which is the inode number of its
// directory.
func cgroupHasID(cgroup string, id uint64) (bool, error) {
	var info unix.Stat_t
	if err := unix.Stat(cgroup, &info); err != nil {
		return false, &fs.PathError{Op: "stat", Path: cgroup, Err: err}
	}
	return info.Ino == id, nil
}

// cgroupHasUser reports whether any process in the cgroup has the given effective user ID.
func cgroupHasUser(cgroup string, uid uint32) (bool, error) {
	pids, err := safefs.ReadFile(filepath.Join(cgroup, "cgroup.procs"), maxFileSize)
	if err != nil {
		return false, err
	}
	for pid := range strings.FieldsSeq(string(pids)) {
		var info unix.Stat_t
		err := unix.Stat(filepath.Join("/proc", pid), &info) // fails if the process has exited
		if err == nil && info.Uid == uid {
			return true, nil
		}
	}
	return false, nil
}
