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
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/testutil/must"
)

// The program of the tests below is a unit of a person's own, with a certificate of
// profile general.
const (
	webUnit    = "omen-web.service"
	webAddress = "127.0.0.1:9443"
	webFolder  = "/srv/omen-web"
	webFiles   = " " + webFolder + "/web.crt " + webFolder + "/web.key"
)

// web has the installer work on the program's set.
func newWeb(t *testing.T) *machine {
	t.Helper()
	m := newMachine(t)
	m.installer = &install.Installer{Set: install.Set{Name: "web", Folder: webFolder}}
	return m
}

// serving is a unit that serves files, with more lines.
func serving(files, more string) string {
	return "[Service]\nExecStart=" + part("serves") + " " + webAddress + files + "\nExecReload=/bin/sh -c 'kill -HUP $MAINPID'\n" + more + "[Install]\nWantedBy=multi-user.target\n"
}

func (m *machine) webItem(action string) install.Item {
	m.t.Helper()
	chain, key := m.issue("web", x509.ExtKeyUsageServerAuth)
	return install.Item{
		Name: "web", Profile: install.General, Usage: x509.ExtKeyUsageServerAuth, Chain: chain, Key: key, CA: m.ca.RootPEM,
		Service: install.Service{Unit: webUnit, Action: action, Probe: webAddress},
	}
}

// deliver installs a fresh certificate as the agent does.
func (m *machine) deliver(action string) *install.Delivery {
	m.t.Helper()
	order := install.Order{Installer: m.installer, Items: []install.Item{m.webItem(action)}}
	all, err := install.Deliver(m.t.Context(), []install.Order{order}, func(install.Stage) {})
	must.OK(m.t, err)
	return all[0]
}

// proven is a delivery of which nothing is left to say.
func (m *machine) proven(action string) {
	m.t.Helper()
	if d := m.deliver(action); d.Err != nil || len(d.Doubts) > 0 {
		m.t.Fatalf("%v, doubts %v", d.Err, d.Doubts)
	}
	m.servesWeb()
}

// doubted is a delivery that is kept, and not proven: status has these words.
func (m *machine) doubted(action string, words ...string) {
	m.t.Helper()
	if d := m.deliver(action); d.Err != nil || len(d.Doubts) != 1 {
		m.t.Fatalf("%v, doubts %v", d.Err, d.Doubts)
	}
	set, err := m.installer.Current()
	must.OK(m.t, err)
	if len(set.Doubts) != 1 || set.Unproven {
		m.t.Fatalf("%+v", set)
	}
	said := set.Doubts[0].Reason + "; " + set.Doubts[0].Remedy
	for _, word := range words {
		if !strings.Contains(said, word) {
			m.t.Errorf("%q does not say %q", said, word)
		}
	}
}

// undoubted wants the next look to find what is installed, and the doubt to be gone by it.
func (m *machine) undoubted(action string) {
	m.t.Helper()
	m.servesWeb()
	findings, err := m.installer.Served(m.t.Context(), []install.Item{m.webItem(action)})
	must.OK(m.t, err)
	set, err := m.installer.Current()
	must.OK(m.t, err)
	if len(findings) != 1 || findings[0].Err != nil || len(set.Doubts) > 0 {
		m.t.Errorf("found %+v, doubts %v", findings, set.Doubts)
	}
}

// servesWeb waits until the program serves what is installed.
func (m *machine) servesWeb() {
	m.t.Helper()
	want := m.installed("web")
	m.await("what is installed is served", func() bool {
		conn, err := tls.Dial("tcp", webAddress, &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: pool(m.ca), ServerName: "127.0.0.1"})
		if err != nil {
			return false
		}
		defer conn.Close()
		return probe.Serial(conn.ConnectionState().PeerCertificates[0]) == want
	})
}

// TestStoppedStaysStopped: people stopped a service, or disabled it too. A renewal leaves it
// so, and it reads the new set when they start it.
func TestStoppedStaysStopped(t *testing.T) {
	for _, action := range []string{install.ActRestart, install.ActReload} {
		for _, how := range []string{"stop", "disable"} {
			t.Run(how+", "+action, func(t *testing.T) {
				m := newWeb(t)
				m.play(webUnit, serving(webFiles, ""))
				m.systemctl("enable", "--runtime", webUnit)
				m.proven(action) // the first certificate starts it
				m.systemctl("stop", webUnit)
				if how == "disable" {
					m.systemctl("disable", "--runtime", webUnit)
				}
				m.doubted(action, webUnit+" is not running", "when it starts")
				m.expect(webUnit, map[string]string{"ActiveState": "inactive", "Job": ""})
				m.systemctl("start", webUnit)
				m.undoubted(action)
			})
		}
	}
}

// TestLongStopAndStart: together they take longer than a service without a unit gets.
func TestLongStopAndStart(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, serving(webFiles, "Environment="+slowKey+"=29s\nTimeoutStartSec=2min\nTimeoutStopSec=2min\n"))
	m.doubted(install.ActRestart, "cannot ask") // the first certificate starts it, and does not wait for it
	m.await("it listens", func() bool { return probe.Listens(t.Context(), webAddress) == nil })
	began := time.Now()
	m.proven(install.ActRestart)
	if took := time.Since(began); took < 58*time.Second {
		t.Errorf("it was not waited for: %s", took)
	}
	m.expect(webUnit, map[string]string{"ActiveState": "active", "Result": "success"})
}

// TestLongFirstStart: a container that is started may be minutes away from serving.
func TestLongFirstStart(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, serving(webFiles, "ExecStartPre=/bin/sleep 20\n"))
	m.doubted(install.ActRestart, "it is still starting")
	m.await("it listens", func() bool { return probe.Listens(t.Context(), webAddress) == nil })
	m.undoubted(install.ActRestart)
}

// TestFirstCertificateIsNotNamedYet: no program can name files that are not there. They are
// kept, and once it names them nothing is in doubt.
func TestFirstCertificateIsNotNamedYet(t *testing.T) {
	m := newWeb(t)
	chain, key := m.issue("web", x509.ExtKeyUsageServerAuth)
	m.write(notes+"/own.crt", string(chain))
	m.write(notes+"/own.key", string(key))
	m.write(notes+"/files", notes+"/own.crt "+notes+"/own.key")
	m.play(webUnit, serving(" @"+notes+"/files", ""))
	m.systemctl("start", webUnit)
	m.await("it listens", func() bool { return probe.Listens(t.Context(), webAddress) == nil })
	m.doubted(install.ActReload, "another certificate", webFolder+"/web.crt", webFolder+"/web.key")
	m.doubted(install.ActReload, "another certificate") // the next one builds on it
	m.write(notes+"/files", strings.TrimSpace(webFiles))
	m.systemctl("reload", webUnit)
	m.undoubted(install.ActReload)
}

// TestReloadOfWhatSystemdHandsOver: LoadCredential= copies the files once, at the start, so that a
// reload is a restart.
func TestReloadOfWhatSystemdHandsOver(t *testing.T) {
	m := newWeb(t)
	handed := "LoadCredential=crt:" + webFolder + "/web.crt\nLoadCredential=key:" + webFolder + "/web.key\n"
	m.play(webUnit, serving(" %d/crt %d/key", handed))
	m.proven(install.ActReload)
	m.proven(install.ActReload)
	m.proven(install.ActRestart)
}

// TestServiceThatDoesNotComeBack: neither with the new set nor with the one before. That is
// known at once, and a later look starts it again.
func TestServiceThatDoesNotComeBack(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, strings.Replace(serving(webFiles, ""), "ExecStart=", "ExecStart="+part("fail-until")+" ", 1))
	m.raiseFlag()
	m.proven(install.ActRestart)
	serial := m.installed("web")
	must.OK(m.t, os.Remove(flag))
	began := time.Now()
	if d := m.deliver(install.ActRestart); d.Err == nil || d.RolledBack || !strings.Contains(d.Err.Error(), webUnit+" did not come back") {
		t.Fatalf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	if took := time.Since(began); took > 30*time.Second {
		t.Errorf("it is known after %s", took)
	}
	set, err := m.installer.Current()
	must.OK(m.t, err)
	if len(set.Down) != 1 || m.installed("web") != serial {
		t.Errorf("%+v", set)
	}
	items := []install.Item{m.webItem(install.ActRestart)}
	if errs := m.installer.Revive(t.Context(), items); len(errs) != 1 {
		t.Errorf("got %v", errs)
	}
	m.raiseFlag()
	if errs := m.installer.Revive(t.Context(), items); len(errs) != 0 {
		t.Errorf("got %v", errs)
	}
	m.servesWeb()
	if set, err = m.installer.Current(); err != nil || len(set.Down) > 0 || set.Unproven {
		t.Errorf("%+v, %v", set, err)
	}
}
