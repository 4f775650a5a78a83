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
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

// unitStates leave the unit of a running service in a state in which it does not serve.
var unitStates = map[string]func(m *machine){
	"inactive": func(m *machine) { m.systemctl("stop", webUnit) },
	"masked":   func(m *machine) { m.systemctl("mask", "--now", webUnit) },
	"failed": func(m *machine) {
		m.systemctl("kill", "--signal=KILL", webUnit)
		m.await("the unit has failed", func() bool { return m.show(webUnit, "ActiveState") == "failed" })
	},
}

// listenOutside listens on the service's port until the test ends. Without a pair it closes each
// connection before the handshake.
func (m *machine) listenOutside(pair *tls.Certificate) {
	m.t.Helper()
	listener, err := net.Listen("tcp", webAddress)
	must.OK(m.t, err)
	m.t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			if pair != nil {
				_ = tls.Server(conn, &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{*pair}}).Handshake()
			}
			_ = conn.Close()
		}
	}()
}

func (m *machine) serveInstalledOutside() {
	m.t.Helper()
	pair, err := tls.LoadX509KeyPair(webFolder+"/web.crt", webFolder+"/web.key")
	must.OK(m.t, err)
	m.listenOutside(&pair)
}

func (m *machine) serveForeignOutside() {
	m.t.Helper()
	pair, err := tls.X509KeyPair(testca.New(m.t, "foreign").Issue(m.t, testca.Want{Name: "other.test", Usages: testca.Server()}))
	must.OK(m.t, err)
	m.listenOutside(&pair)
}

// TestPortOutranksUnitState combines each state of a unit with each thing that its port can do. The
// third renewal has pruned the generation of the served certificate.
func TestPortOutranksUnitState(t *testing.T) {
	for port, row := range map[string]struct {
		listen   func(*machine)
		outdated bool // the renewal must fail
		alarm    bool // status must not be OK, and the daemon must raise an alarm
	}{
		"closed":               {func(*machine) {}, false, false},
		"previous certificate": {(*machine).serveInstalledOutside, true, true},
		"foreign certificate":  {(*machine).serveForeignOutside, false, true},
		"no handshake":         {func(m *machine) { m.listenOutside(nil) }, false, true},
	} {
		for state, enter := range unitStates {
			t.Run(state+", "+port, func(t *testing.T) {
				m := newWeb(t)
				m.play(webUnit, serving(webFiles, ""))
				m.proven(install.ActReload)
				t.Cleanup(func() { m.systemctl("unmask", webUnit) })
				enter(m)
				row.listen(m)
				for range 3 {
					d := m.deliver(install.ActReload)
					if d.Err != nil || len(d.Doubts) != 1 || d.Doubts[0].Outdated != row.outdated {
						t.Fatalf("%v, doubts %+v", d.Err, d.Doubts)
					}
					if row.outdated && !strings.Contains(d.Doubts[0].Remedy, "stop process ") {
						t.Errorf("the remedy does not name the process: %s", d.Doubts[0].Remedy)
					}
				}
				m.wantPortAlarm(row.alarm)
			})
		}
	}
}

func (m *machine) wantPortAlarm(want bool) {
	m.t.Helper()
	items := []install.Item{m.webItem(install.ActReload)}
	findings, err := m.installer.CheckPorts(m.t.Context(), items)
	must.OK(m.t, err)
	if len(findings) != 1 || findings[0].Err == nil || findings[0].PortClosed() == want {
		m.t.Errorf("status finds %+v", findings)
	}
	answers, err := m.installer.Ask(m.t.Context(), items)
	must.OK(m.t, err)
	if (len(answers.Unverified) == 1) != want {
		m.t.Errorf("the daemon finds %+v", answers)
	}
}

func TestUnitThatCannotRestartIsOutdated(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, serving(webFiles, ""))
	m.proven(install.ActRestart)
	m.refuse("RefuseManualStop")
	if d := m.deliver(install.ActRestart); d.Err != nil || len(d.Doubts) != 1 || !d.Doubts[0].Outdated {
		t.Errorf("%v, doubts %+v", d.Err, d.Doubts)
	}
	m.wantPortAlarm(true)
}

func TestMissingUnitIsNotHealthy(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, serving(webFiles, ""))
	m.proven(install.ActReload)
	item := m.webItem(install.ActReload)
	item.Service.Unit = "omen-missing.service"
	if _, err := m.installer.CheckPorts(t.Context(), []install.Item{item}); !errors.Is(err, service.ErrNotFound) {
		t.Errorf("got %v, want ErrNotFound", err)
	}
}
