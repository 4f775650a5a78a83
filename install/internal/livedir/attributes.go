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

// attribute reads an extended attribute of an entry; nil means that it has none.
func attribute(dir *safefs.Dir, name, key string) ([]byte, error) {
	text := make([]byte, maxAccess)
	size, err := unix.Lgetxattr(dir.Proc(name), key, text)
	if err != nil {
		return nil, ignoreUnset(err)
	}
	return text[:size], nil
}

// ignoreUnset drops the error that an entry, or its whole file system, lacks an attribute.
func ignoreUnset(err error) error {
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}

// Access is the ACL of a file (acl(5)) as the file system stores it; nil is none.
type Access []byte

// accessKey is the extended attribute that has it.
const accessKey = "system.posix_acl_access"

// An ACL is a version, then entries: for whom (2 bytes), rights (2), user or group (4).
const (
	aclVersion, aclEntry = 4, 8
	maxAccess            = 4096 // bytes

	forOwner, forGroup, forOthers = 0x01, 0x04, 0x20
	forMask                       = 0x10 // what all but the owner and others have at most
)

// AccessOf reads the ACL of an entry. A link has none.
func AccessOf(dir *safefs.Dir, name string) (Access, error) {
	acl, err := attribute(dir, name, accessKey)
	return acl, safefs.IgnoreAbsent(err)
}

// Check refuses what no file system can have given.
func (a Access) Check() error {
	if len(a) > maxAccess || len(a) > 0 && (len(a) < aclVersion || (len(a)-aclVersion)%aclEntry != 0) {
		return errors.New("not an ACL")
	}
	return nil
}

// Give gives an entry this ACL, with its own mode for owner, group and others.
func (a Access) Give(dir *safefs.Dir, name string, mode uint32) error {
	if len(a) == 0 {
		return ignoreUnset(unix.Lremovexattr(dir.Proc(name), accessKey))
	}
	acl := slices.Clone(a)
	for at := aclVersion; at+aclEntry <= len(acl); at += aclEntry {
		rights := &acl[at+2]
		switch binary.LittleEndian.Uint16(acl[at:]) {
		case forOwner:
			*rights = byte(mode >> 6 & 7)
		case forGroup:
			*rights = byte(mode >> 3 & 7)
		case forOthers:
			*rights = byte(mode & 7)
		case forMask:
			*rights |= byte(mode >> 3 & 7)
		}
	}
	return unix.Lsetxattr(dir.Proc(name), accessKey, acl, 0)
}

// Without returns a file's mode without the rights that the ACL adds: stat(2) shows the ACL's mask
// in place of the group's rights.
func (a Access) Without(mode uint32) uint32 {
	for at := aclVersion; at+aclEntry <= len(a); at += aclEntry {
		if binary.LittleEndian.Uint16(a[at:]) == forGroup {
			return mode &^ (uint32(^a[at+2]&7) << 3)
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

// admit gives a waiting file the ACL of the file, or linked key, that it will replace.
func (f *Folder) admit(next *safefs.Dir, waiting string, file File) error {
	there, err := f.dir.Stat(file.Name)
	if err != nil {
		return err
	}
	acl := file.Access
	if there.Kind == safefs.Plain {
		acl, err = AccessOf(f.dir, file.Name)
	}
	if err != nil || acl == nil {
		return err
	}
	return acl.Give(next, waiting, file.Mode)
}

// labelKey is the extended attribute in which SELinux keeps a file's label.
const labelKey = "security.selinux"

// enforces reports that this host has SELinux on.
func enforces() bool { return unix.Access("/sys/fs/selinux/enforce", unix.F_OK) == nil }

// label gives an entry of dir the SELinux label of an entry of the folder, or the policy's label if
// that is missing. A new file does not always get it by itself, and confined services need it.
func (f *Folder) label(dir *safefs.Dir, entry, like string) error {
	if !enforces() {
		return nil
	}
	label, err := attribute(f.dir, like, labelKey)
	if errors.Is(err, unix.ENOENT) {
		label, err = []byte(policyLabel(f.dir.Path()+"/"+like)), nil
	}
	if label = bytes.TrimRight(label, "\x00"); len(label) == 0 {
		return err
	}
	return ignoreUnset(unix.Lsetxattr(dir.Proc(entry), labelKey, append(label, 0), 0))
}

// LabelLike gives an open directory the label of the folder, so that what is made in it
// gets the same: plain keys in memory are read by way of the folder.
func (f *Folder) LabelLike(other *safefs.Dir) error { return f.label(other, ".", ".") }

// policyLabel asks the tool of the policy; "" where there is no tool or no label.
func policyLabel(name string) string {
	tool, err := exec.LookPath("matchpathcon")
	if err != nil {
		return ""
	}
	said, err := sysquery.Run(context.Background(), tool, "-n", name)
	if err != nil || !strings.Contains(said, ":") {
		return ""
	}
	return strings.TrimSpace(said)
}
