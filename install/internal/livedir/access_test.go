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
)

// reader is whom people let read a key, beside its owner.
const reader = 4242

// allow does what "setfacl -m u:4242:r" does to a file of mode 0600.
func (b *bench) allow(name string) {
	b.Helper()
	text := []byte{2, 0, 0, 0}
	for _, e := range [][3]uint32{{1, 6, 1<<32 - 1}, {2, 4, reader}, {4, 0, 1<<32 - 1}, {0x10, 4, 1<<32 - 1}, {0x20, 0, 1<<32 - 1}} {
		text = binary.LittleEndian.AppendUint16(text, uint16(e[0]))
		text = binary.LittleEndian.AppendUint16(text, uint16(e[1]))
		text = binary.LittleEndian.AppendUint32(text, e[2])
	}
	b.must(unix.Setxattr(filepath.Join(b.path, name), accessKey, text, 0))
}

// reads reports that a user can read a file.
func (b *bench) reads(user uint32, name string) bool {
	b.Helper()
	command := exec.Command("cat", name)
	command.Dir = b.path
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user}}
	return command.Run() == nil
}

// TestModeBesideAnACL: the group has what both its entry and the most that is allowed say.
func TestModeBesideAnACL(t *testing.T) {
	acl := func(group byte) Access { return Access{2, 0, 0, 0, forGroup, 0, group, 0, 255, 255, 255, 255} }
	for _, row := range []struct {
		acl        Access
		mode, want uint32
	}{
		{nil, 0o640, 0o640}, {acl(0), 0o640, 0o600}, {acl(4), 0o640, 0o640}, {acl(5), 0o600, 0o600}, {acl(4), 0o664, 0o644},
	} {
		if got := row.acl.Without(row.mode); got != row.want {
			t.Errorf("%v, %o: %o, want %o", row.acl, row.mode, got, row.want)
		}
	}
}

// TestAccessThatPeopleGave: who may read a key by its ACL may read the next one, whose mode and
// owner are as configured, and nobody else may.
func TestAccessThatPeopleGave(t *testing.T) {
	b := newBench(t)
	for dir := b.path; dir != os.TempDir(); dir = filepath.Dir(dir) {
		b.must(os.Chmod(dir, 0o755))
	}
	lay := func(text string, mode uint32) File {
		next := file("web.key", text)
		next.Mode = mode
		b.must(b.folder.Stage([]File{next}, nil))
		b.must(b.folder.Turn([]File{next}, nil))
		b.must(b.folder.Clear())
		return next
	}
	key := lay("1", 0o600)
	if b.reads(reader, "web.key") {
		t.Fatal("a key is open")
	}
	b.allow("web.key")
	for _, mode := range []uint32{0o600, 0o640, 0o600} {
		if b.folder.Differs(key) != Same {
			t.Error("what people gave is taken for damage")
		}
		key = lay("2", mode)
		if !b.reads(reader, "web.key") || b.reads(reader+1, "web.key") {
			t.Errorf("mode %o: the ACL is lost, or too wide", mode)
		}
	}
	key.Mode = 0o644
	if b.folder.Differs(key) != Reowned {
		t.Error("another mode is not seen")
	}
}
