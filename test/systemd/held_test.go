// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/testutil/must"
)

// closed is a file with which people keep a unit from being started.
const closed = notes + "/closed"

// held are ways in which people keep a unit from being restarted.
var held = map[string]struct {
	hold, release func(m *machine)
	says          string
}{
	"by a condition": {
		func(m *machine) { m.write(closed, "") },
		func(m *machine) { must.OK(m.t, os.Remove(closed)) },
		"ConditionPathExists=!" + closed,
	},
	"by a setting": {
		func(m *machine) { m.refuse("RefuseManualStop") },
		func(m *machine) { m.dropIn(webUnit, "") },
		"RefuseManualStop",
	},
	"masked": {
		func(m *machine) { m.systemctl("mask", webUnit) },
		func(m *machine) { m.systemctl("unmask", webUnit) },
		"masked",
	},
}

// TestHeldUnitGoesOn: it keeps what it has loaded, the new set lies ready, and is loaded when
// people let it be.
func TestHeldUnitGoesOn(t *testing.T) {
	for name, how := range held {
		t.Run(name, func(t *testing.T) {
			m := newWeb(t)
			m.play(webUnit, "[Unit]\nConditionPathExists=!"+closed+"\n"+serving(webFiles, "User=daemon\n"))
			m.proven(install.ActRestart)
			id, owner := m.show(webUnit, "InvocationID"), m.run("stat", "-c%U", webFolder+"/web.key")
			how.hold(m)
			m.doubted(install.ActRestart, "goes on with the certificate that it has", how.says)
			m.expect(webUnit, map[string]string{"ActiveState": "active", "InvocationID": id})
			m.behind()
			if now := m.run("stat", "-c%U", webFolder+"/web.key"); now != owner {
				t.Errorf("the key is %s's, and not %s's", now, owner)
			}
			how.release(m)
			m.behind("web")
			m.proven(install.ActRestart)
		})
	}
}

// behind wants the certificates for which a renewal comes early.
func (m *machine) behind(want ...string) {
	m.t.Helper()
	names, err := m.installer.Behind(m.t.Context(), []install.Item{m.webItem(install.ActRestart)})
	if err != nil || !slices.Equal(names, want) {
		m.t.Errorf("behind: %v, %v; not %v", names, err, want)
	}
}

// TestReloadNeedsNoStart: what keeps a unit from being started does not keep it from reading
// its files again.
func TestReloadNeedsNoStart(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, "[Unit]\nConditionPathExists=!"+closed+"\n"+serving(webFiles, ""))
	m.proven(install.ActReload)
	m.write(closed, "")
	m.proven(install.ActReload)
	m.refuse("RefuseManualStart")
	m.proven(install.ActReload)
}

// refuse sets a unit's RefuseManual…=, until the end of the test.
func (m *machine) refuse(setting string) {
	m.t.Helper()
	m.t.Cleanup(func() { m.dropIn(webUnit, "") })
	m.dropIn(webUnit, "[Unit]\n"+setting+"=yes\n")
}

// TestMaskedStaysStopped is how people make sure of it.
func TestMaskedStaysStopped(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, serving(webFiles, ""))
	m.proven(install.ActRestart)
	m.systemctl("mask", "--now", webUnit)
	m.doubted(install.ActRestart, webUnit+" is not running")
	m.doubted(install.ActReload, webUnit+" is not running")
	m.systemctl("unmask", webUnit)
	m.systemctl("start", webUnit)
	m.undoubted(install.ActRestart)
}

// TestStoppedDuringItsRestart: people stop a service that takes long to end, while it ends for
// a renewal.
func TestStoppedDuringItsRestart(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, serving(webFiles, "Environment="+slowKey+"=6s\n"))
	m.proven(install.ActRestart)
	stop := exec.Command("/bin/sh", "-c", "until systemctl show "+webUnit+" | grep -q ActiveState=deactivating; do :; done; exec systemctl stop "+webUnit)
	must.OK(m.t, stop.Start())
	m.doubted(install.ActRestart, webUnit+" is not running")
	must.OK(m.t, stop.Wait())
	m.expect(webUnit, map[string]string{"ActiveState": "inactive", "Job": ""})
}

// TestFailedReloadEndsNothing: somebody has left a mistake in the configuration of a program,
// which goes on with what it has.
func TestFailedReloadEndsNothing(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, strings.Replace(serving(webFiles, ""), "ExecReload=", "ExecReload=/usr/bin/test ! -e "+closed+"\nExecReload=", 1))
	m.proven(install.ActReload)
	m.write(closed, "")
	d := m.deliver(install.ActReload)
	if d.Err == nil || !d.RolledBack || !strings.Contains(d.Err.Error(), "/usr/bin/test: exit status 1") {
		t.Errorf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	m.servesWeb()
}

// TestWhatRequiresItComesBackToo: systemd stops it with a service that does not start, here since
// that does not like the new set.
func TestWhatRequiresItComesBackToo(t *testing.T) {
	m := newWeb(t)
	const app, apart = "omen-app.service", "omen-apart.service"
	liked := notes + "/liked"
	m.play(webUnit, serving(webFiles, "ExecStartPre=/bin/sh -c 'test ! -e "+liked+" || cmp "+liked+" "+webFolder+"/web.crt'\n"))
	m.proven(install.ActRestart)
	m.play(app, "[Unit]\nBindsTo="+webUnit+"\nAfter="+webUnit+"\n[Service]\nExecStart=/bin/sleep 1000\n")
	m.play(apart, "[Unit]\nRequires="+app+"\nAfter="+app+"\n[Service]\nExecStart=/bin/sleep 1000\n")
	m.systemctl("start", apart)
	m.run("cp", webFolder+"/web.crt", liked)
	if d := m.deliver(install.ActRestart); d.Err == nil || !d.RolledBack {
		t.Errorf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	m.servesWeb()
	m.expect(app, map[string]string{"ActiveState": "active"})
	m.expect(apart, map[string]string{"ActiveState": "active"})
}

// TestIdleBehindItsSocket: a question would start the service, with the certificate before.
func TestIdleBehindItsSocket(t *testing.T) {
	m := newWeb(t)
	const socket = "omen-web.socket"
	m.play(webUnit, serving(webFiles, ""))
	m.proven(install.ActRestart)
	m.systemctl("stop", webUnit)
	m.write("/run/systemd/system/"+socket, "[Socket]\nListenStream="+webAddress+"\n")
	t.Cleanup(func() { m.systemctl("stop", socket); must.OK(m.t, os.Remove("/run/systemd/system/"+socket)) })
	m.systemctl("daemon-reload")
	m.systemctl("start", socket)
	m.doubted(install.ActRestart, webUnit+" is not running")
	m.expect(webUnit, map[string]string{"ActiveState": "inactive", "Job": ""})
}

// TestStartedSince: of a service that is asked nowhere its start says that it has loaded the set.
func TestStartedSince(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, serving(webFiles, ""))
	m.proven(install.ActRestart)
	item := m.webItem(install.ActRestart)
	item.Service.Probe = ""
	m.systemctl("stop", webUnit)
	m.doubted(install.ActRestart, webUnit+" is not running")
	for _, start := range []bool{false, true} {
		if start {
			m.systemctl("start", webUnit)
		}
		_, err := m.installer.Served(t.Context(), []install.Item{item})
		must.OK(m.t, err)
		set, err := m.installer.Current()
		must.OK(m.t, err)
		if len(set.Doubts) == 0 != start {
			t.Errorf("started %v, doubts %v", start, set.Doubts)
		}
	}
}
