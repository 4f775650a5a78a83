// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

// downStates lists the states in which a unit does not serve. Each function puts the running web
// service into its state.
var downStates = map[string]func(f *fixture){
	"inactive": func(f *fixture) { f.systemctl("stop", webUnit) },
	"masked":   func(f *fixture) { f.systemctl("mask", "--now", webUnit) },
	"failed": func(f *fixture) {
		f.systemctl("kill", "--signal=KILL", webUnit)
		f.waitFor("the unit has failed", func() bool { return f.unitProperty(webUnit, "ActiveState") == "failed" })
	},
}

// listenOutsideUnit listens on the service's port until the test ends. If pair is nil, it closes
// each connection before the handshake.
func (f *fixture) listenOutsideUnit(pair *tls.Certificate) {
	f.t.Helper()
	listener, err := net.Listen("tcp", webAddress)
	must.OK(f.t, err)
	f.t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			if pair != nil {
				_ = tls.Server(conn, &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{*pair}}).Handshake()
			}
			_ = conn.Close()
		}
	}()
}

func (f *fixture) serveInstalledCertOutsideUnit() {
	f.t.Helper()
	pair, err := tls.LoadX509KeyPair(webDir+"/web.crt", webDir+"/web.key")
	must.OK(f.t, err)
	f.listenOutsideUnit(&pair)
}

func (f *fixture) serveForeignCertOutsideUnit() {
	f.t.Helper()
	pair, err := tls.X509KeyPair(testca.New(f.t, "foreign").Issue(f.t, testca.LeafOptions{Name: "other.test", Usages: testca.ServerUsage()}))
	must.OK(f.t, err)
	f.listenOutsideUnit(&pair)
}

// TestPortStateOverridesUnitState checks that a stopped unit is diagnosed by what listens on its
// port. It tries every kind of listener with every state in downStates. Each case renews three
// times, because the third renewal prunes the generation of the served certificate.
func TestPortStateOverridesUnitState(t *testing.T) {
	for port, tc := range map[string]struct {
		listen       func(*fixture)
		wantOutdated bool // the renewal must report the served certificate as outdated
		wantAlarm    bool // status must not be OK, and the daemon must raise an alarm
	}{
		"closed":               {func(*fixture) {}, false, false},
		"previous certificate": {(*fixture).serveInstalledCertOutsideUnit, true, true},
		"foreign certificate":  {(*fixture).serveForeignCertOutsideUnit, false, true},
		"no handshake":         {func(f *fixture) { f.listenOutsideUnit(nil) }, false, true},
	} {
		for state, enterState := range downStates {
			t.Run(state+", "+port, func(t *testing.T) {
				f := newWebFixture(t)
				f.addUnit(webUnit, webUnitFile(webFiles, ""))
				f.deliverVerified(install.ActReload)
				t.Cleanup(func() { f.systemctl("unmask", webUnit) })
				enterState(f)
				tc.listen(f)
				for range 3 {
					d := f.deliver(install.ActReload)
					if d.Err != nil || len(d.Doubts) != 1 || d.Doubts[0].Outdated != tc.wantOutdated {
						t.Fatalf("error %v, unverified %+v", d.Err, d.Doubts)
					}
					if tc.wantOutdated && !strings.Contains(d.Doubts[0].Remedy, "stop process ") {
						t.Errorf("the hint does not name the process: %s", d.Doubts[0].Remedy)
					}
				}
				f.wantPortAlarm(tc.wantAlarm)
			})
		}
	}
}

func (f *fixture) wantPortAlarm(want bool) {
	f.t.Helper()
	items := []install.Item{f.newWebItem(install.ActReload)}
	findings, err := f.installer.CheckPorts(f.t.Context(), items)
	must.OK(f.t, err)
	if len(findings) != 1 || findings[0].Err == nil || findings[0].PortClosed() == want {
		f.t.Errorf("status finds %+v", findings)
	}
	results, err := f.installer.ProbeServices(f.t.Context(), items)
	must.OK(f.t, err)
	if (len(results.Unverified) == 1) != want {
		f.t.Errorf("the daemon finds %+v", results)
	}
}

func TestBlockedRestartIsReported(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, webUnitFile(webFiles, ""))
	f.deliverVerified(install.ActRestart)
	f.enableUnitSetting("RefuseManualStop")
	if d := f.deliver(install.ActRestart); d.Err != nil || len(d.Doubts) != 1 || !d.Doubts[0].Outdated {
		t.Errorf("error %v, unverified %+v", d.Err, d.Doubts)
	}
	f.wantPortAlarm(true)
}

func TestMissingUnitIsNotHealthy(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, webUnitFile(webFiles, ""))
	f.deliverVerified(install.ActReload)
	item := f.newWebItem(install.ActReload)
	item.Service.Unit = "omen-missing.service"
	if _, err := f.installer.CheckPorts(t.Context(), []install.Item{item}); !errors.Is(err, service.ErrNotFound) {
		t.Errorf("got %v, want ErrNotFound", err)
	}
}
