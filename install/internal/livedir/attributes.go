// SPDX-License-Identifier: Apache-2.0

package livedir

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os/exec"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sysquery"
)

// getXattr reads an extended attribute of an entry; nil means that it has none.
func getXattr(dir *safefs.Dir, name, key string) ([]byte, error) {
	buf := make([]byte, maxXattrSize)
	size, err := unix.Lgetxattr(dir.Proc(name), key, buf)
	if err != nil {
		return nil, ignoreMissingXattr(err)
	}
	return buf[:size], nil
}

// ignoreMissingXattr drops the error that an entry, or its whole file system, lacks an attribute.
func ignoreMissingXattr(err error) error {
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}

// Access is the ACL of a file (acl(5)) as the file system stores it; nil is none.
type Access []byte

// aclXattr is the extended attribute that has it.
const aclXattr = "system.posix_acl_access"

// An ACL is a version, then entries: for whom (2 bytes), rights (2), user or group (4).
const (
	aclHeaderSize, aclEntrySize = 4, 8
	maxXattrSize                = 4096 // bytes

	tagOwner, tagGroup, tagOthers = 0x01, 0x04, 0x20
	tagMask                       = 0x10 // what all but the owner and others have at most
)

// AccessOf reads the ACL of an entry. A link has none.
func AccessOf(dir *safefs.Dir, name string) (Access, error) {
	acl, err := getXattr(dir, name, aclXattr)
	return acl, safefs.IgnoreAbsent(err)
}

// Check refuses what no file system can have given.
func (a Access) Check() error {
	if len(a) > maxXattrSize || len(a) > 0 && (len(a) < aclHeaderSize || (len(a)-aclHeaderSize)%aclEntrySize != 0) {
		return errors.New("not an ACL")
	}
	return nil
}

// Give gives an entry this ACL, with its own mode for owner, group and others.
func (a Access) Give(dir *safefs.Dir, name string, mode uint32) error {
	if len(a) == 0 {
		return ignoreMissingXattr(unix.Lremovexattr(dir.Proc(name), aclXattr))
	}
	acl := slices.Clone(a)
	for offset := aclHeaderSize; offset+aclEntrySize <= len(acl); offset += aclEntrySize {
		perm := &acl[offset+2]
		switch binary.LittleEndian.Uint16(acl[offset:]) {
		case tagOwner:
			*perm = byte(mode >> 6 & 7)
		case tagGroup:
			*perm = byte(mode >> 3 & 7)
		case tagOthers:
			*perm = byte(mode & 7)
		case tagMask:
			*perm |= byte(mode >> 3 & 7)
		}
	}
	return unix.Lsetxattr(dir.Proc(name), aclXattr, acl, 0)
}

// Without returns a file's mode without the rights that the ACL adds: stat(2) shows the ACL's mask
// in place of the group's rights.
func (a Access) Without(mode uint32) uint32 {
	for offset := aclHeaderSize; offset+aclEntrySize <= len(a); offset += aclEntrySize {
		if binary.LittleEndian.Uint16(a[offset:]) == tagGroup {
			return mode &^ (uint32(^a[offset+2]&7) << 3)
		}
	}
	return mode
}

// Own sets mode and owner of a file and keeps its ACL, which chmod(2) alone would mask.
func Own(dir *safefs.Dir, name string, mode uint32, uid, gid int) error {
	acl, err := AccessOf(dir, name)
	if err == nil {
		err = dir.Own(name, mode, uid, gid)
	}
	if err != nil || acl == nil {
		return err
	}
	return acl.Give(dir, name, mode)
}

// inheritACL gives a waiting file the ACL of the file, or linked key, that it will replace.
func (d *Folder) inheritACL(staging *safefs.Dir, stagedName string, file File) error {
	existing, err := d.dir.Stat(file.Name)
	if err != nil {
		return err
	}
	acl := file.Access
	if existing.Kind == safefs.Plain {
		acl, err = AccessOf(d.dir, file.Name)
	}
	if err != nil || acl == nil {
		return err
	}
	return acl.Give(staging, stagedName, file.Mode)
}

// labelXattr is the extended attribute in which SELinux keeps a file's label.
const labelXattr = "security.selinux"

// selinuxEnabled reports that this host has SELinux on.
func selinuxEnabled() bool { return unix.Access("/sys/fs/selinux/enforce", unix.F_OK) == nil }

// copyLabel gives an entry of dir the SELinux label of an entry of the folder, or the policy's label if
// that is missing. A new file does not always get it by itself, and confined services need it.
func (d *Folder) copyLabel(dir *safefs.Dir, entry, source string) error {
	if !selinuxEnabled() {
		return nil
	}
	label, err := getXattr(d.dir, source, labelXattr)
	if errors.Is(err, unix.ENOENT) {
		label, err = []byte(policyLabel(d.dir.Path()+"/"+source)), nil
	}
	if label = bytes.TrimRight(label, "\x00"); len(label) == 0 {
		return err
	}
	return ignoreMissingXattr(unix.Lsetxattr(dir.Proc(entry), labelXattr, append(label, 0), 0))
}

// LabelLike gives an open directory the label of the folder, so that what is made in it
// gets the same: plain keys in memory are read by way of the folder.
func (d *Folder) LabelLike(other *safefs.Dir) error { return d.copyLabel(other, ".", ".") }

// policyLabel asks the tool of the policy; "" where there is no tool or no label.
func policyLabel(name string) string {
	tool, err := exec.LookPath("matchpathcon")
	if err != nil {
		return ""
	}
	output, err := sysquery.Run(context.Background(), tool, "-n", name)
	if err != nil || !strings.Contains(output, ":") {
		return ""
	}
	return strings.TrimSpace(output)
}
