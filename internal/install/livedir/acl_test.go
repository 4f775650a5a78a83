// SPDX-License-Identifier: Apache-2.0

package livedir

import (
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// aclUID is the user that the operator allows to read a key through an ACL.
const aclUID = 4242

// grantRead has the same effect as "setfacl -m u:4242:r" on a file with mode 0600.
func (fx *fixture) grantRead(name string) {
	fx.Helper()
	aclData := []byte{2, 0, 0, 0}
	for _, e := range [][3]uint32{{1, 6, 1<<32 - 1}, {2, 4, aclUID}, {4, 0, 1<<32 - 1}, {0x10, 4, 1<<32 - 1}, {0x20, 0, 1<<32 - 1}} {
		aclData = binary.LittleEndian.AppendUint16(aclData, uint16(e[0]))
		aclData = binary.LittleEndian.AppendUint16(aclData, uint16(e[1]))
		aclData = binary.LittleEndian.AppendUint32(aclData, e[2])
	}
	must.OK(fx.T, unix.Setxattr(filepath.Join(fx.path, name), aclXattr, aclData, 0))
}

// canRead reports whether a user can read the named file.
func (fx *fixture) canRead(user uint32, name string) bool {
	fx.Helper()
	command := exec.Command("cat", name)
	command.Dir = fx.path
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user}}
	return command.Run() == nil
}

// The group's effective permissions are the intersection of its ACL entry and the ACL's mask.
func TestBaseModeRemovesACLMask(t *testing.T) {
	acl := func(group byte) ACL { return ACL{2, 0, 0, 0, tagGroup, 0, group, 0, 255, 255, 255, 255} }
	for _, tc := range []struct {
		acl        ACL
		mode, want uint32
	}{
		{nil, 0o640, 0o640}, {acl(0), 0o640, 0o600}, {acl(4), 0o640, 0o640}, {acl(5), 0o600, 0o600}, {acl(4), 0o664, 0o644},
	} {
		if got := tc.acl.BaseMode(tc.mode); got != tc.want {
			t.Errorf("%v, %o: %o, want %o", tc.acl, tc.mode, got, tc.want)
		}
	}
}

// A user who may read a key through an ACL must also be able to read the renewed key, and other
// users must not. The key keeps its configured mode and owner.
func TestReplacedKeyInheritsACL(t *testing.T) {
	testenv.Require(t, testenv.Root())
	fx := newFixture(t)
	for dir := fx.path; dir != os.TempDir(); dir = filepath.Dir(dir) {
		must.OK(t, os.Chmod(dir, 0o755))
	}
	install := func(text string, mode uint32) File {
		next := testFile("web.key", text)
		next.Mode = mode
		must.OK(t, fx.dir.Stage([]File{next}, nil))
		must.OK(t, fx.dir.Switch([]File{next}, nil))
		must.OK(t, fx.dir.Clear())
		return next
	}
	key := install("1", 0o600)
	if fx.canRead(aclUID, "web.key") {
		t.Fatal("the key is readable without an ACL")
	}
	fx.grantRead("web.key")
	for _, mode := range []uint32{0o600, 0o640, 0o600} {
		if fx.dir.Compare(key) != Same {
			t.Error("the operator's ACL is reported as damage")
		}
		key = install("2", mode)
		if !fx.canRead(aclUID, "web.key") || fx.canRead(aclUID+1, "web.key") {
			t.Errorf("mode %o: the ACL is lost, or too wide", mode)
		}
	}
	key.Mode = 0o644
	if fx.dir.Compare(key) != OwnershipChanged {
		t.Error("a changed mode was not detected")
	}
}
