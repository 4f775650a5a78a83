// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/must"
)

// The web service is a custom unit whose certificate has the general profile.
const (
	webUnit    = "omen-web.service"
	webAddress = "127.0.0.1:9443"
	webDir     = "/srv/omen-web"
	webFiles   = " " + webDir + "/web.crt " + webDir + "/web.key"
)

// newWebFixture returns a fixture whose installer manages the web service's certificate set.
func newWebFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.installer = &install.Installer{Set: install.Set{Name: "web", Folder: webDir}}
	return f
}

// webUnitFile returns a unit that serves TLS with the given files. The extra lines are added to its
// [Service] section.
func webUnitFile(files, extra string) string {
	return "[Service]\nExecStart=" + helperPath("serve-tls") + " " + webAddress + files + "\nExecReload=/bin/sh -c 'kill -HUP $MAINPID'\n" + extra + "[Install]\nWantedBy=multi-user.target\n"
}

func (f *fixture) newWebItem(action string) install.Item {
	f.t.Helper()
	chain, key := f.issue("web", x509.ExtKeyUsageServerAuth)
	return install.Item{
		Name: "web", Profile: install.General, Usage: x509.ExtKeyUsageServerAuth, Chain: chain, Key: key, CA: f.ca.RootPEM,
		Service: install.Service{Unit: webUnit, Action: action, Probe: webAddress},
	}
}

// deliver installs a new certificate with install.Deliver, as the agent does.
func (f *fixture) deliver(action string) *install.Delivery {
	f.t.Helper()
	order := install.Order{Installer: f.installer, Items: []install.Item{f.newWebItem(action)}}
	deliveries, err := install.Deliver(f.t.Context(), []install.Order{order}, func(install.Stage) {})
	must.OK(f.t, err)
	return deliveries[0]
}

// deliverVerified delivers a certificate, and checks that it is verified and served.
func (f *fixture) deliverVerified(action string) {
	f.t.Helper()
	if d := f.deliver(action); d.Err != nil || len(d.Doubts) > 0 {
		f.t.Fatalf("error %v, unverified %v", d.Err, d.Doubts)
	}
	f.waitUntilWebServed()
}

// deliverUnverified delivers a certificate, and checks that it stays installed but unverified. The
// recorded reason and hint must contain all substrings.
func (f *fixture) deliverUnverified(action string, substrings ...string) {
	f.t.Helper()
	if d := f.deliver(action); d.Err != nil || len(d.Doubts) != 1 {
		f.t.Fatalf("error %v, unverified %v", d.Err, d.Doubts)
	}
	set, err := f.installer.Current()
	must.OK(f.t, err)
	if len(set.Doubts) != 1 || set.Unproven {
		f.t.Fatalf("%+v", set)
	}
	output := set.Doubts[0].Reason + "; " + set.Doubts[0].Remedy
	for _, substr := range substrings {
		if !strings.Contains(output, substr) {
			f.t.Errorf("%q does not contain %q", output, substr)
		}
	}
}

// wantVerifiedByProbe checks that the next probe finds the installed certificate being served, and
// marks it as verified.
func (f *fixture) wantVerifiedByProbe(action string) {
	f.t.Helper()
	f.waitUntilWebServed()
	results, err := f.installer.ProbeServices(f.t.Context(), []install.Item{f.newWebItem(action)})
	must.OK(f.t, err)
	set, err := f.installer.Current()
	must.OK(f.t, err)
	if len(results.Served) != 1 || results.Served[0].Err != nil || len(set.Doubts) > 0 {
		f.t.Errorf("findings %+v, unverified %v", results.Served, set.Doubts)
	}
}

// waitUntilWebServed waits until the web service presents the installed certificate.
func (f *fixture) waitUntilWebServed() {
	f.t.Helper()
	want := f.installedSerial("web")
	f.waitFor("the installed certificate is served", func() bool {
		conn, err := tls.Dial("tcp", webAddress, &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: certPool(f.ca), ServerName: "127.0.0.1"})
		if err != nil {
			return false
		}
		defer conn.Close()
		return probe.Serial(conn.ConnectionState().PeerCertificates[0]) == want
	})
}

// TestRenewalLeavesStoppedUnitStopped checks that a renewal does not start a service that the
// operator has stopped or disabled. The service loads the new certificate when the operator starts
// it.
func TestRenewalLeavesStoppedUnitStopped(t *testing.T) {
	for _, action := range []string{install.ActRestart, install.ActReload} {
		for _, systemctlVerb := range []string{"stop", "disable"} {
			t.Run(systemctlVerb+", "+action, func(t *testing.T) {
				f := newWebFixture(t)
				f.addUnit(webUnit, webUnitFile(webFiles, ""))
				f.systemctl("enable", "--runtime", webUnit)
				f.deliverVerified(action) // the first installation starts the service
				f.systemctl("stop", webUnit)
				if systemctlVerb == "disable" {
					f.systemctl("disable", "--runtime", webUnit)
				}
				f.deliverUnverified(action, webUnit+" is not running", "when it starts")
				f.wantProperties(webUnit, map[string]string{"ActiveState": "inactive", "Job": ""})
				f.systemctl("start", webUnit)
				f.wantVerifiedByProbe(action)
			})
		}
	}
}

// TestRenewalWaitsForSlowStopAndStart uses a unit that restarts slowly. Its stop and start together
// take longer than the timeout that applies to services without a unit.
func TestRenewalWaitsForSlowStopAndStart(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, webUnitFile(webFiles, "Environment="+delayEnv+"=29s\nTimeoutStartSec=2min\nTimeoutStopSec=2min\n"))
	// The first installation starts the service, but does not wait until it listens.
	f.deliverUnverified(install.ActRestart, "cannot check which certificate")
	f.waitFor("the service listens", func() bool { return probe.CheckListening(t.Context(), webAddress) == nil })
	start := time.Now()
	f.deliverVerified(install.ActRestart)
	if elapsed := time.Since(start); elapsed < 58*time.Second {
		t.Errorf("the renewal did not wait for the service, it took %s", elapsed)
	}
	f.wantProperties(webUnit, map[string]string{"ActiveState": "active", "Result": "success"})
}

// TestSlowFirstStartIsVerifiedLater covers services, such as containers, that may need minutes
// before they serve.
func TestSlowFirstStartIsVerifiedLater(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, webUnitFile(webFiles, "ExecStartPre=/bin/sleep 20\n"))
	f.deliverUnverified(install.ActRestart, "it is still starting")
	f.waitFor("the service listens", func() bool { return probe.CheckListening(t.Context(), webAddress) == nil })
	f.wantVerifiedByProbe(install.ActRestart)
}

// TestUnusedCertificateStaysInstalled covers a first installation, which the program's
// configuration cannot refer to yet. The files must stay installed, and must become verified once
// the program uses them.
func TestUnusedCertificateStaysInstalled(t *testing.T) {
	f := newWebFixture(t)
	chain, key := f.issue("web", x509.ExtKeyUsageServerAuth)
	f.writeFile(scratchDir+"/own.crt", string(chain))
	f.writeFile(scratchDir+"/own.key", string(key))
	f.writeFile(scratchDir+"/files", scratchDir+"/own.crt "+scratchDir+"/own.key")
	f.addUnit(webUnit, webUnitFile(" @"+scratchDir+"/files", ""))
	f.systemctl("start", webUnit)
	f.waitFor("the service listens", func() bool { return probe.CheckListening(t.Context(), webAddress) == nil })
	f.deliverUnverified(install.ActReload, "a different certificate", webDir+"/web.crt", webDir+"/web.key")
	f.deliverUnverified(install.ActReload, "a different certificate") // a second renewal is not rolled back either
	f.writeFile(scratchDir+"/files", strings.TrimSpace(webFiles))
	f.systemctl("reload", webUnit)
	f.wantVerifiedByProbe(install.ActReload)
}

// TestReloadRestartsUnitWithLoadCredential checks that a reload becomes a restart, because
// LoadCredential= copies the files only when the unit starts.
func TestReloadRestartsUnitWithLoadCredential(t *testing.T) {
	f := newWebFixture(t)
	credentials := "LoadCredential=crt:" + webDir + "/web.crt\nLoadCredential=key:" + webDir + "/web.key\n"
	f.addUnit(webUnit, webUnitFile(" %d/crt %d/key", credentials))
	f.deliverVerified(install.ActReload)
	f.deliverVerified(install.ActReload)
	f.deliverVerified(install.ActRestart)
}

// TestDownServiceIsRestartedLater uses a service that fails to start with both the new
// and the previous certificate set. The renewal must report the failure promptly, and a later
// reconcile pass must start the service again.
func TestDownServiceIsRestartedLater(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, strings.Replace(webUnitFile(webFiles, ""), "ExecStart=", "ExecStart="+helperPath("fail-until")+" ", 1))
	f.createFlagFile()
	f.deliverVerified(install.ActRestart)
	serial := f.installedSerial("web")
	must.OK(f.t, os.Remove(flagFile))
	start := time.Now()
	if d := f.deliver(install.ActRestart); d.Err == nil || d.RolledBack || !strings.Contains(d.Err.Error(), webUnit+" did not start again") {
		t.Fatalf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	if elapsed := time.Since(start); elapsed > 30*time.Second {
		t.Errorf("the failure was reported only after %s", elapsed)
	}
	set, err := f.installer.Current()
	must.OK(f.t, err)
	if len(set.Down) != 1 || f.installedSerial("web") != serial {
		t.Errorf("%+v", set)
	}
	items := []install.Item{f.newWebItem(install.ActRestart)}
	if errs := f.installer.RestartDownServices(t.Context(), items); len(errs) != 1 {
		t.Errorf("got %v", errs)
	}
	f.createFlagFile()
	if errs := f.installer.RestartDownServices(t.Context(), items); len(errs) != 0 {
		t.Errorf("got %v", errs)
	}
	f.waitUntilWebServed()
	set, err = f.installer.Current()
	if err != nil || len(set.Down) > 0 || set.Unproven {
		t.Errorf("%+v, %v", set, err)
	}
}
