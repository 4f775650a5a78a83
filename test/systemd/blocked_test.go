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

// blockerFile is a file whose existence prevents a test unit from starting or reloading.
const blockerFile = scratchDir + "/closed"

// restartBlockers lists the ways in which an operator can prevent a unit from being restarted.
var restartBlockers = map[string]struct {
	block, unblock func(f *fixture)
	wantReason     string
}{
	"condition": {
		func(f *fixture) { f.writeFile(blockerFile, "") },
		func(f *fixture) { must.OK(f.t, os.Remove(blockerFile)) },
		"ConditionPathExists=!" + blockerFile,
	},
	"RefuseManualStop": {
		func(f *fixture) { f.enableUnitSetting("RefuseManualStop") },
		func(f *fixture) { f.writeDropIn(webUnit, "") },
		"RefuseManualStop",
	},
	"masked": {
		func(f *fixture) { f.systemctl("mask", webUnit) },
		func(f *fixture) { f.systemctl("unmask", webUnit) },
		"masked",
	},
}

// TestBlockedUnitKeepsOldCertificate blocks the restart of a unit, which must then keep running
// with its old certificate. The new certificate set stays installed. Once the unit is unblocked, a
// renewal must update the certificate that it serves.
func TestBlockedUnitKeepsOldCertificate(t *testing.T) {
	for name, tc := range restartBlockers {
		t.Run(name, func(t *testing.T) {
			f := newWebFixture(t)
			f.addUnit(webUnit, "[Unit]\nConditionPathExists=!"+blockerFile+"\n"+webUnitFile(webFiles, "User=daemon\n"))
			f.deliverVerified(install.ActRestart)
			id := f.unitProperty(webUnit, "InvocationID")
			owner := f.run("stat", "-c%U", webDir+"/web.key")
			tc.block(f)
			f.deliverUnverified(install.ActRestart, "keeps using its current certificate", tc.wantReason)
			f.wantProperties(webUnit, map[string]string{"ActiveState": "active", "InvocationID": id})
			f.wantStale()
			if newOwner := f.run("stat", "-c%U", webDir+"/web.key"); newOwner != owner {
				t.Errorf("the key belongs to %s, want %s", newOwner, owner)
			}
			tc.unblock(f)
			f.wantStale("web")
			f.deliverVerified(install.ActRestart)
		})
	}
}

// wantStale checks which certificates are stale. A stale certificate is due for an early renewal,
// because its service has not loaded it.
func (f *fixture) wantStale(want ...string) {
	f.t.Helper()
	results, err := f.installer.ProbeServices(f.t.Context(), []install.Item{f.newWebItem(install.ActRestart)})
	if err != nil || !slices.Equal(results.Stale, want) {
		f.t.Errorf("stale certificates: %v, %v; want %v", results.Stale, err, want)
	}
}

// TestReloadWorksWhenStartIsBlocked checks that a unit can be reloaded even if its settings prevent
// it from starting.
func TestReloadWorksWhenStartIsBlocked(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, "[Unit]\nConditionPathExists=!"+blockerFile+"\n"+webUnitFile(webFiles, ""))
	f.deliverVerified(install.ActReload)
	f.writeFile(blockerFile, "")
	f.deliverVerified(install.ActReload)
	f.enableUnitSetting("RefuseManualStart")
	f.deliverVerified(install.ActReload)
}

// enableUnitSetting sets a boolean [Unit] option of webUnit, such as RefuseManualStop, until the
// test ends.
func (f *fixture) enableUnitSetting(setting string) {
	f.t.Helper()
	f.t.Cleanup(func() { f.writeDropIn(webUnit, "") })
	f.writeDropIn(webUnit, "[Unit]\n"+setting+"=yes\n")
}

// TestMaskedUnitStaysStopped checks that a renewal respects an operator's "systemctl mask --now".
func TestMaskedUnitStaysStopped(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, webUnitFile(webFiles, ""))
	f.deliverVerified(install.ActRestart)
	f.systemctl("mask", "--now", webUnit)
	f.deliverUnverified(install.ActRestart, webUnit+" is not running")
	f.deliverUnverified(install.ActReload, webUnit+" is not running")
	f.systemctl("unmask", webUnit)
	f.systemctl("start", webUnit)
	f.wantVerifiedByProbe(install.ActRestart)
}

// TestManualStopOverridesRestart runs "systemctl stop" while a slow service is shutting
// down for a renewal's restart.
func TestManualStopOverridesRestart(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, webUnitFile(webFiles, "Environment="+delayEnv+"=6s\n"))
	f.deliverVerified(install.ActRestart)
	stop := exec.Command("/bin/sh", "-c", "until systemctl show "+webUnit+" | grep -q ActiveState=deactivating; do :; done; exec systemctl stop "+webUnit)
	must.OK(f.t, stop.Start())
	f.deliverUnverified(install.ActRestart, webUnit+" is not running")
	must.OK(f.t, stop.Wait())
	f.wantProperties(webUnit, map[string]string{"ActiveState": "inactive", "Job": ""})
}

// TestFailedReloadKeepsServiceRunning simulates an error in the program's configuration. The
// renewal must roll back, and the program must keep serving its old certificate.
func TestFailedReloadKeepsServiceRunning(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, strings.Replace(webUnitFile(webFiles, ""), "ExecReload=", "ExecReload=/usr/bin/test ! -e "+blockerFile+"\nExecReload=", 1))
	f.deliverVerified(install.ActReload)
	f.writeFile(blockerFile, "")
	d := f.deliver(install.ActReload)
	if d.Err == nil || !d.RolledBack || !strings.Contains(d.Err.Error(), "/usr/bin/test: exit status 1") {
		t.Errorf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	f.waitUntilWebServed()
}

// TestRollbackRestartsDependentUnits uses a service that fails to start with the new certificate
// set. systemd then stops the units that require the service, and the rollback must start them
// again.
func TestRollbackRestartsDependentUnits(t *testing.T) {
	f := newWebFixture(t)
	const app, indirect = "omen-app.service", "omen-apart.service"
	acceptedCert := scratchDir + "/liked"
	f.addUnit(webUnit, webUnitFile(webFiles, "ExecStartPre=/bin/sh -c 'test ! -e "+acceptedCert+" || cmp "+acceptedCert+" "+webDir+"/web.crt'\n"))
	f.deliverVerified(install.ActRestart)
	f.addUnit(app, "[Unit]\nBindsTo="+webUnit+"\nAfter="+webUnit+"\n[Service]\nExecStart=/bin/sleep 1000\n")
	f.addUnit(indirect, "[Unit]\nRequires="+app+"\nAfter="+app+"\n[Service]\nExecStart=/bin/sleep 1000\n")
	f.systemctl("start", indirect)
	f.run("cp", webDir+"/web.crt", acceptedCert)
	if d := f.deliver(install.ActRestart); d.Err == nil || !d.RolledBack {
		t.Errorf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	f.waitUntilWebServed()
	f.wantProperties(app, map[string]string{"ActiveState": "active"})
	f.wantProperties(indirect, map[string]string{"ActiveState": "active"})
}

// TestProbeDoesNotActivateSocketUnit checks that a renewal does not probe an idle socket-activated
// service. The connection would start the service with the previous certificate.
func TestProbeDoesNotActivateSocketUnit(t *testing.T) {
	f := newWebFixture(t)
	const socket = "omen-web.socket"
	f.addUnit(webUnit, webUnitFile(webFiles, ""))
	f.deliverVerified(install.ActRestart)
	f.systemctl("stop", webUnit)
	f.writeFile("/run/systemd/system/"+socket, "[Socket]\nListenStream="+webAddress+"\n")
	t.Cleanup(func() {
		f.systemctl("stop", socket)
		must.OK(f.t, os.Remove("/run/systemd/system/"+socket))
	})
	f.systemctl("daemon-reload")
	f.systemctl("start", socket)
	f.deliverUnverified(install.ActRestart, webUnit+" is not running")
	f.wantProperties(webUnit, map[string]string{"ActiveState": "inactive", "Job": ""})
}

// TestServiceVerificationWithoutProbe checks that a service without a probe address counts as
// verified once it has started after the installation.
func TestServiceVerificationWithoutProbe(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, webUnitFile(webFiles, ""))
	f.deliverVerified(install.ActRestart)
	item := f.newWebItem(install.ActRestart)
	item.Service.Probe = ""
	f.systemctl("stop", webUnit)
	f.deliverUnverified(install.ActRestart, webUnit+" is not running")
	for _, startUnit := range []bool{false, true} {
		if startUnit {
			f.systemctl("start", webUnit)
		}
		_, err := f.installer.ProbeServices(t.Context(), []install.Item{item})
		must.OK(f.t, err)
		set, err := f.installer.Current()
		must.OK(f.t, err)
		if verified := len(set.Doubts) == 0; verified != startUnit {
			t.Errorf("started %v, unverified %v", startUnit, set.Doubts)
		}
	}
}
