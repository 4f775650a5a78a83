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
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/must"
)

// keyOwnerAndMode returns "UID:GID MODE" for the web service's key.
func (f *fixture) keyOwnerAndMode() string {
	f.t.Helper()
	info, err := os.Stat(webDir + "/web.key")
	must.OK(f.t, err)
	stat := info.Sys().(*syscall.Stat_t)
	return fmt.Sprintf("%d:%d %o", stat.Uid, stat.Gid, info.Mode().Perm())
}

// grantReadToDaemonUser is equivalent to "setfacl -m u:daemon:r" on a file with mode 0600. It follows
// symlinks.
func (f *fixture) grantReadToDaemonUser(name string) {
	f.t.Helper()
	acl := []byte{2, 0, 0, 0}
	const noID = 1<<32 - 1
	for _, e := range [][3]uint32{{1, 6, noID}, {2, 4, 1}, {4, 0, noID}, {0x10, 4, noID}, {0x20, 0, noID}} { // ACL entries: tag, permissions, user ID
		acl = binary.LittleEndian.AppendUint16(acl, uint16(e[0]))
		acl = binary.LittleEndian.AppendUint16(acl, uint16(e[1]))
		acl = binary.LittleEndian.AppendUint32(acl, e[2])
	}
	must.OK(f.t, unix.Setxattr(name, "system.posix_acl_access", acl, 0))
}

// TestKeyOwnerAfterPrivilegeDrop covers a service that starts as root and drops privileges
// before it reads its key, as slapd does. Its unit has no User=. The service must be able to read
// the key after every installation, including the first one and one made while the service was
// stopped.
func TestKeyOwnerAfterPrivilegeDrop(t *testing.T) {
	f := newWebFixture(t)
	dropPrivileges := "ExecStart=/usr/bin/setpriv --reuid=daemon --regid=daemon --clear-groups "
	f.writeFile(scratchDir+"/files", scratchDir+"/web.crt "+scratchDir+"/web.key") // the service starts with a manually installed certificate
	chain, key := f.issue("web")
	f.writeFile(scratchDir+"/web.crt", string(chain))
	f.writeFile(scratchDir+"/web.key", string(key))
	f.addUnit(webUnit, strings.Replace(webUnitFile(" @"+scratchDir+"/files", ""), "ExecStart=", dropPrivileges, 1))
	f.systemctl("start", webUnit)
	f.waitFor("the service has dropped its privileges", func() bool {
		text, err := os.ReadFile("/proc/" + f.unitProperty(webUnit, "MainPID") + "/status")
		return err == nil && strings.Contains(string(text), "Uid:\t1\t1\t1\t1\n")
	})
	f.waitFor("the service listens", func() bool { return probe.CheckListening(t.Context(), webAddress) == nil })
	f.deliverUnverified(install.ActReload, "a different certificate")
	f.writeFile(scratchDir+"/files", strings.TrimSpace(webFiles))
	for _, state := range []string{"running", "stopped"} {
		if got := f.keyOwnerAndMode(); got != "1:1 600" {
			t.Errorf("%s: the key is %s", state, got)
		}
		f.systemctl("restart", webUnit)
		f.wantVerifiedByProbe(install.ActReload)
		f.deliverVerified(install.ActReload)
		f.systemctl("stop", webUnit)
		f.deliverUnverified(install.ActReload, "not running")
	}
}
