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

// getXattr reads an extended attribute of an entry. It returns nil if the attribute is not set.
func getXattr(dir *safefs.Dir, name, key string) ([]byte, error) {
	buf := make([]byte, maxXattrSize)
	size, err := unix.Lgetxattr(dir.ProcPath(name), key, buf)
	if err != nil {
		return nil, ignoreMissingXattr(err)
	}
	return buf[:size], nil
}

// ignoreMissingXattr returns nil if err means that an attribute is not set, or that the file system
// does not support it.
func ignoreMissingXattr(err error) error {
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}

// ACL is the POSIX access ACL of a file (acl(5)), in the kernel's binary format. A nil ACL means
// that the file has no ACL.
type ACL []byte

// aclXattr is the extended attribute that stores a file's ACL.
const aclXattr = "system.posix_acl_access"

// A binary ACL consists of a 4-byte version and a list of entries. Each entry has a 2-byte tag, 2
// bytes of permissions, and a 4-byte UID or GID.
const (
	aclHeaderSize = 4
	aclEntrySize  = 8
	maxXattrSize  = 4096 // size limit of an extended attribute, in bytes

	tagOwner  = 0x01
	tagGroup  = 0x04
	tagOthers = 0x20
	tagMask   = 0x10 // the ACL mask, which limits group and named-user entries
)

// ReadACL returns the ACL of an entry. It returns nil for a symlink or a missing entry.
func ReadACL(dir *safefs.Dir, name string) (ACL, error) {
	acl, err := getXattr(dir, name, aclXattr)
	return acl, safefs.IgnoreNotExist(err)
}

// Check returns an error if the ACL has an invalid length.
func (a ACL) Check() error {
	if len(a) > maxXattrSize || (len(a) > 0 && (len(a) < aclHeaderSize || (len(a)-aclHeaderSize)%aclEntrySize != 0)) {
		return errors.New("not an ACL")
	}
	return nil
}

// Apply sets the ACL on an entry, with the permissions of the owner, the group and others taken
// from mode. If the ACL is empty, Apply removes the entry's ACL.
func (a ACL) Apply(dir *safefs.Dir, name string, mode uint32) error {
	if len(a) == 0 {
		return ignoreMissingXattr(unix.Lremovexattr(dir.ProcPath(name), aclXattr))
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
	return unix.Lsetxattr(dir.ProcPath(name), aclXattr, acl, 0)
}

// BaseMode returns a file's mode without the permissions that the ACL adds. This is needed because
// stat(2) reports the ACL's mask as the group's permissions.
func (a ACL) BaseMode(mode uint32) uint32 {
	for offset := aclHeaderSize; offset+aclEntrySize <= len(a); offset += aclEntrySize {
		if binary.LittleEndian.Uint16(a[offset:]) == tagGroup {
			return mode &^ (uint32(^a[offset+2]&7) << 3)
		}
	}
	return mode
}

// SetOwnership sets the mode and owner of a file and preserves its ACL, whose mask chmod(2) would
// otherwise overwrite.
func SetOwnership(dir *safefs.Dir, name string, mode uint32, uid, gid int) error {
	acl, err := ReadACL(dir, name)
	if err == nil {
		err = dir.ChownFile(name, mode, uid, gid)
	}
	if err != nil || acl == nil {
		return err
	}
	return acl.Apply(dir, name, mode)
}

// inheritACL copies the ACL of a live file to its staged replacement. If the live entry is not a
// regular file, such as the symlink to a sealed key, the staged file gets file.Access instead.
func (d *Dir) inheritACL(staging *safefs.Dir, stagedName string, file File) error {
	existing, err := d.dir.Stat(file.Name)
	if err != nil {
		return err
	}
	acl := file.Access
	if existing.Kind == safefs.RegularFile {
		acl, err = ReadACL(d.dir, file.Name)
	}
	if err != nil || acl == nil {
		return err
	}
	return acl.Apply(staging, stagedName, file.Mode)
}

// labelXattr is the extended attribute that stores a file's SELinux label.
const labelXattr = "security.selinux"

// selinuxEnabled reports whether SELinux is enabled, in either enforcing or permissive mode.
func selinuxEnabled() bool { return unix.Access("/sys/fs/selinux/enforce", unix.F_OK) == nil }

// copyLabel copies the SELinux label of source, in the live directory, to an entry of dir. If
// source does not exist, it uses the policy's label for that path. Confined services need the right
// label, and a new file does not always inherit it.
func (d *Dir) copyLabel(dir *safefs.Dir, entry, source string) error {
	if !selinuxEnabled() {
		return nil
	}
	label, err := getXattr(d.dir, source, labelXattr)
	if errors.Is(err, unix.ENOENT) {
		label = []byte(policyLabel(d.dir.Path() + "/" + source))
		err = nil
	}
	label = bytes.TrimRight(label, "\x00")
	if len(label) == 0 {
		return err
	}
	return ignoreMissingXattr(unix.Lsetxattr(dir.ProcPath(entry), labelXattr, append(label, 0), 0))
}

// CopyLabelTo copies the SELinux label of the live directory to another directory, so that files
// created there inherit the label. Services need this to read plaintext keys on the tmpfs through
// the symlinks in the live directory.
func (d *Dir) CopyLabelTo(other *safefs.Dir) error { return d.copyLabel(other, ".", ".") }

// policyLabel returns the label that the SELinux policy assigns to a path. It returns "" if
// matchpathcon is not installed or finds no label.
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
