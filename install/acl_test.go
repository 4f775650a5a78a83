// SPDX-License-Identifier: Apache-2.0

package install

import (
	"encoding/binary"
	"errors"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	aclXattr = "system.posix_acl_access"
	aclUID   = 4242 // UID of an additional user that the ACL grants access to
)

// grantACL lets aclUID read a file of mode 0600, like "setfacl -m u:4242:r". It follows symlinks.
func (h *testHost) grantACL(name string) {
	h.t.Helper()
	acl := []byte{2, 0, 0, 0}
	for _, entry := range [][3]uint32{{1, 6, 1<<32 - 1}, {2, 4, aclUID}, {4, 0, 1<<32 - 1}, {0x10, 4, 1<<32 - 1}, {0x20, 0, 1<<32 - 1}} {
		acl = binary.LittleEndian.AppendUint16(acl, uint16(entry[0]))
		acl = binary.LittleEndian.AppendUint16(acl, uint16(entry[1]))
		acl = binary.LittleEndian.AppendUint32(acl, entry[2])
	}
	must.OK(h.t, unix.Setxattr(h.resolve(name), aclXattr, acl, 0))
}

// resolve returns the real path of name. It interprets an absolute symlink relative to the test
// root.
func (h *testHost) resolve(name string) string {
	if target, err := filepath.EvalSymlinks(h.path(name)); err == nil {
		return target
	}
	buf := make([]byte, 4096)
	size, err := unix.Readlink(h.path(name), buf)
	must.OK(h.t, err)
	return h.path(string(buf[:size]))
}

// canRead reports whether the user with the given UID can read the named file.
func (h *testHost) canRead(uid int, name string) bool {
	_, err := service.ReadAs(h.root, account.Account{Name: "second", UID: uid, GID: uid}, name, 1<<16)
	return err == nil
}

// TestKeyACLSurvivesRenewalsAndReboots checks that renewed keys, sealed or not, inherit the ACL of
// the previous key. The user in the ACL must be able to read each key, and other users must not.
func TestKeyACLSurvivesRenewalsAndReboots(t *testing.T) {
	const key = "etc/web/omen/web.key"
	h := newTestHost(t)
	h.installer.Open = fakeUnseal
	must.OK(t, h.renew(withSealedKey(h.webItem())))
	if h.canRead(aclUID, key) {
		t.Fatal("the key is readable without an ACL")
	}
	h.grantACL(key)
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"after granting", func() error { return nil }},
		{"renewed", func() error { return h.renew(withSealedKey(h.webItem())) }},
		{"after a boot", func() error {
			h.reboot()
			_, err := h.installer.Unseal(t.Context(), fakeUnseal)
			return err
		}},
		{"in a file", func() error { return h.renew(h.webItem()) }},
		{"sealed again", func() error { return h.renew(withSealedKey(h.webItem())) }},
		{"repaired", func() error {
			err := unix.Chown(h.resolve(key), serviceUID, 0)
			_, repairErr := h.installer.Repair()
			return errors.Join(err, repairErr)
		}},
		{"previous generation", func() error { return h.installPrevious(h.webItem()) }},
	} {
		must.OK(t, step.do())
		if !h.canRead(aclUID, key) || h.canRead(aclUID+1, key) {
			t.Errorf("%s: the ACL is lost, or too wide", step.name)
		}
		if damage := must.Get(h.installer.Current())(t).Damage; len(damage) > 0 {
			t.Errorf("%s: the ACL is reported as damage: %v", step.name, damage)
		}
	}
}

// TestRepairRecordsACLChanges checks that an ACL that the operator adds or removes between renewals
// still applies after a reboot.
func TestRepairRecordsACLChanges(t *testing.T) {
	const key = "etc/web/omen/web.key"
	h := newTestHost(t)
	h.installer.Open = fakeUnseal
	must.OK(t, h.renew(withSealedKey(h.webItem())))
	for _, granted := range []bool{true, false} {
		if granted {
			h.grantACL(key)
		} else {
			must.OK(t, unix.Removexattr(h.resolve(key), aclXattr))
			must.OK(t, unix.Chmod(h.resolve(key), 0o600))
		}
		if damage, err := h.installer.Repair(); err != nil || len(damage) > 0 {
			t.Errorf("%v, %v", damage, err)
		}
		h.reboot()
		_, err := h.installer.Unseal(t.Context(), fakeUnseal)
		must.OK(t, err)
		if h.canRead(aclUID, key) != granted {
			t.Errorf("granted = %v was not preserved across a reboot", granted)
		}
	}
	_, err := h.installer.Uninstall(t.Context(), []Item{h.webItem()})
	must.OK(t, err)
	if left, _ := filepath.Glob(h.path("var/lib/omen-agent*")); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
}

func TestSealedKeyInheritsACLOfOriginal(t *testing.T) {
	const key = "etc/web/omen/web.key"
	h := newTestHost(t)
	item := withSealedKey(h.webItem())
	h.write(key, "original content", 0o600)
	h.grantACL(key)
	must.OK(t, h.renew(item))
	if !h.canRead(aclUID, key) || h.canRead(aclUID+1, key) {
		t.Error("the ACL is lost, or too wide")
	}
	_, err := h.installer.Uninstall(t.Context(), []Item{item})
	must.OK(t, err)
	if !h.canRead(aclUID, key) || h.read(key) != "original content" {
		t.Error("the original key was not restored with its ACL")
	}
}
