// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/testutil/must"
)

// keyRights describes the key that the program reads.
func (m *machine) keyRights() string {
	m.t.Helper()
	info, err := os.Stat(webFolder + "/web.key")
	must.OK(m.t, err)
	stat := info.Sys().(*syscall.Stat_t)
	return fmt.Sprintf("%d:%d %o", stat.Uid, stat.Gid, info.Mode().Perm())
}

// allow does what "setfacl -m u:daemon:r" does to a key of mode 0600; links are followed.
func (m *machine) allow(name string) {
	m.t.Helper()
	text := []byte{2, 0, 0, 0}
	const none = 1<<32 - 1
	for _, e := range [][3]uint32{{1, 6, none}, {2, 4, 1}, {4, 0, none}, {0x10, 4, none}, {0x20, 0, none}} { // for whom, rights, user
		text = binary.LittleEndian.AppendUint16(text, uint16(e[0]))
		text = binary.LittleEndian.AppendUint16(text, uint16(e[1]))
		text = binary.LittleEndian.AppendUint32(text, e[2])
	}
	must.OK(m.t, unix.Setxattr(name, "system.posix_acl_access", text, 0))
}

// TestServiceThatBecomesAnotherUser: a unit without User= starts as root, becomes its own user and
// then reads the key, as slapd does. It has its certificate from the first
// moment on, also from a renewal while it was stopped.
func TestServiceThatBecomesAnotherUser(t *testing.T) {
	m := newWeb(t)
	drops := "ExecStart=/usr/bin/setpriv --reuid=daemon --regid=daemon --clear-groups "
	m.write(notes+"/files", notes+"/web.crt "+notes+"/web.key") // its own, until people name ours
	chain, key := m.issue("web")
	m.write(notes+"/web.crt", string(chain))
	m.write(notes+"/web.key", string(key))
	m.play(webUnit, strings.Replace(serving(" @"+notes+"/files", ""), "ExecStart=", drops, 1))
	m.systemctl("start", webUnit)
	m.await("it has become its own user", func() bool {
		text, err := os.ReadFile("/proc/" + m.show(webUnit, "MainPID") + "/status")
		return err == nil && strings.Contains(string(text), "Uid:\t1\t1\t1\t1\n")
	})
	m.doubted(install.ActReload, "another certificate")
	m.write(notes+"/files", strings.TrimSpace(webFiles))
	for _, state := range []string{"running", "stopped"} {
		if got := m.keyRights(); got != "1:1 600" {
			t.Errorf("%s: the key is %s", state, got)
		}
		m.systemctl("restart", webUnit)
		m.undoubted(install.ActReload)
		m.proven(install.ActReload)
		m.systemctl("stop", webUnit)
		m.doubted(install.ActReload, "not running")
	}
}
