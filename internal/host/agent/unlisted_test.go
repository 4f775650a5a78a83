// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/installtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/testutil/testca"
)

// An unlistedFixture is a host with the certificate "web", and an unlisted service that presents it.
type unlistedFixture struct {
	*Agent
	t       *testing.T
	systemd *systemdtest.Systemd
	ca      *testca.CA

	installed, presented atomic.Pointer[tls.Certificate]
	ignoresReload        atomic.Bool
	calls                atomic.Pointer[string]
	handshakes           atomic.Int32
	hangs                atomic.Bool
}

func newUnlistedFixture(t *testing.T, unit, address string) *unlistedFixture {
	a, root := newAgentWithTenant(t)
	f := &unlistedFixture{Agent: a, t: t, systemd: systemdtest.Start(t), ca: testca.New(t, "fleet")}
	f.calls.Store(new(""))
	a.config.Certificates = []config.Certificate{{
		Name: "web", Profile: config.General, ForUsage: config.UsageServer, TTL: config.Duration{Duration: time.Hour},
		Files: config.Files{Folder: "/etc/web/omen"}, Service: config.Service{Action: config.ActionNone},
	}}
	must.OK(t, os.MkdirAll(filepath.Join(root, "etc/web"), 0o755))
	f.setUnit(unit, "active", true)
	f.renew()
	f.presented.Store(f.installed.Load())

	present := func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		f.handshakes.Add(1)
		if f.hangs.Load() {
			<-t.Context().Done()
		}
		if strings.Contains(f.collectCalls(), "ReloadUnit") && !f.ignoresReload.Load() {
			f.presented.Store(f.installed.Load())
		}
		return f.presented.Load(), nil
	}
	server := &http.Server{ErrorLog: log.New(io.Discard, "", 0)}
	go server.Serve(must.Get(tls.Listen("tcp", address, &tls.Config{GetCertificate: present}))(t))
	t.Cleanup(func() { server.Close() })
	return f
}

// ignoreReloads also shortens the wait for a reload that has no effect. Any other reload keeps the default
// limit, because its probe can take seconds on a busy machine.
func (f *unlistedFixture) ignoreReloads(ignores bool) {
	f.ignoresReload.Store(ignores)
	f.installer.Outage = 0
	if ignores {
		f.installer.Outage = time.Second
	}
}

func (f *unlistedFixture) setUnit(name, state string, canReload bool) {
	writeFileWithParents(f.t, filepath.Join(f.root(), "etc/systemd/system", name), "[Service]\n")
	f.systemd.SetUnit(name, systemdtest.Properties{"ActiveState": state, "CanReload": canReload})
}

// collectCalls returns the new requests to systemd, and adds them to f.calls.
func (f *unlistedFixture) collectCalls() string {
	calls := f.systemd.TakeCalls()
	f.calls.Store(new(strings.TrimSpace(*f.calls.Load() + " " + calls)))
	return calls
}

func (f *unlistedFixture) issue(ca *testca.CA, name string, notAfter time.Time) (install.Item, *tls.Certificate) {
	item := f.sets()[0].items[0]
	item.CA = ca.RootPEM
	item.Chain, item.Key = ca.Issue(f.t, testca.LeafOptions{Name: name, Usages: testca.ServerUsage(), NotAfter: notAfter})
	return item, new(must.Get(tls.X509KeyPair(item.Chain, item.Key))(f.t))
}

func (f *unlistedFixture) renew() {
	item, pair := f.issue(f.ca, "web.test", time.Time{})
	deliveries, err := install.Deliver(f.t.Context(), []install.Order{{Installer: f.sets()[0].installer, Items: []install.Item{item}}}, func(install.Stage) {})
	must.OK(f.t, err)
	must.OK(f.t, deliveries[0].Err)
	f.installed.Store(pair)
}

// servedAlarm returns the zero value if there is no such alarm.
func servedAlarm(s *Status) Alarm {
	if i := slices.IndexFunc(s.Alarms, func(a Alarm) bool { return a.Kind == AlarmNotServed }); i >= 0 {
		return s.Alarms[i]
	}
	return Alarm{}
}

func TestUnlistedServiceIsReloadedButNeverRestarted(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	presentsOwn := func(sameCA bool, name string, validity time.Duration) func(*unlistedFixture) {
		return func(f *unlistedFixture) {
			ca := f.ca
			if !sameCA {
				ca = testca.New(t, "site")
			}
			_, pair := f.issue(ca, name, time.Now().Add(validity))
			f.presented.Store(pair)
		}
	}
	const dovecot, imaps = "dovecot.service", "127.0.0.1:993"
	for name, tc := range map[string]struct {
		unit, address string // Dovecot's by default
		edit          func(*unlistedFixture)
		wantCalls     string
		wantLevel     alarm.Level
	}{
		"outdated":              {wantCalls: "ReloadUnit"},
		"current":               {edit: func(f *unlistedFixture) { f.presented.Store(f.installed.Load()) }},
		"long expired":          {edit: presentsOwn(true, "web.test", -time.Second), wantCalls: "ReloadUnit"},
		"own from the same CA":  {edit: presentsOwn(true, "web.test", time.Minute)},
		"own with another name": {edit: presentsOwn(true, "mail.test", -time.Second)},
		"own from another CA":   {edit: presentsOwn(false, "web.test", -time.Second)},
		"stopped":               {edit: func(f *unlistedFixture) { f.setUnit(dovecot, "inactive", true) }},
		"unfinished installation": {edit: func(f *unlistedFixture) {
			item, _ := f.issue(f.ca, "web.test", time.Time{})
			f.presented.Store(f.installed.Load())
			installtest.Interrupt(t, f.sets()[0].installer, item)
		}},
		"listed port": {edit: func(f *unlistedFixture) {
			f.config.Certificates = append(f.config.Certificates, config.Certificate{
				Name: "mail", Profile: config.General, Files: config.Files{Folder: "/etc/mail"}, Service: config.Service{Probe: imaps},
			})
		}},
		"listed unit": {edit: func(f *unlistedFixture) { f.config.Certificates[0].Service.Unit = dovecot }},

		"ignores the reload": {edit: func(f *unlistedFixture) { f.ignoreReloads(true) }, wantCalls: "ReloadUnit", wantLevel: alarm.Warning},
		"reload fails": {edit: func(f *unlistedFixture) {
			f.ignoreReloads(true)
			f.systemd.Fail("ReloadUnit")
		}, wantCalls: "ReloadUnit", wantLevel: alarm.Warning},
		"key is still sealed": {edit: func(f *unlistedFixture) {
			item, _ := f.issue(f.ca, "web.test", time.Time{})
			item.Sealed = []byte("sealed")
			must.OK(t, os.Mkdir(filepath.Join(f.root(), "run"), 0o755))
			must.OK(t, installtest.Install(t, f.sets()[0].installer, item))
			must.OK(t, os.RemoveAll(filepath.Join(f.root(), install.DefaultRunDir)))
			presentsOwn(true, "web.test", -time.Second)(f)
		}, wantLevel: alarm.Critical},
		"unit cannot reload": {edit: func(f *unlistedFixture) { f.setUnit(dovecot, "active", false) }, wantLevel: alarm.Warning},
		"key is missing":     {edit: func(f *unlistedFixture) { must.OK(t, os.Remove(f.root()+"/etc/web/omen/web.key")) }, wantLevel: alarm.Warning},
		"systemd fails":      {edit: func(f *unlistedFixture) { f.systemd.Fail("GetAll") }, wantLevel: alarm.Warning},
		"profile restarts":   {unit: "slapd.service", address: "127.0.0.1:636", wantLevel: alarm.Warning},
		"expired and kept":   {unit: "slapd.service", address: "127.0.0.1:636", edit: presentsOwn(true, "web.test", -time.Second), wantLevel: alarm.Critical},
		"two units, one port": {unit: "nginx.service", address: "127.0.0.1:443", wantLevel: alarm.Warning,
			edit: func(f *unlistedFixture) { f.setUnit("haproxy.service", "active", true) }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newUnlistedFixture(t, cmp.Or(tc.unit, dovecot), cmp.Or(tc.address, imaps))
			f.renew()
			if tc.edit != nil {
				tc.edit(f)
			}
			for pass := range 2 {
				got := servedAlarm(mustReconcile(t, f.Agent).Status)
				f.collectCalls()
				if calls := *f.calls.Load(); calls != tc.wantCalls || got.Level != tc.wantLevel {
					t.Errorf("pass %d: got the calls %q and the alarm %+v", pass+1, calls, got)
				}
			}
		})
	}
}

func TestOutdatedServiceIsReportedUntilItHasNewCertificate(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	f := newUnlistedFixture(t, "dovecot.service", "127.0.0.1:993")
	must.OK(t, f.updateState(func(saved *stateFile) { saved.Host = "web3" }))
	f.ignoreReloads(true)
	f.ca = testca.New(t, "rotated")
	f.renew()
	if got := servedAlarm(must.Get(f.Health(t.Context()))(t)); got.Level != alarm.Warning || f.collectCalls() != "" {
		t.Errorf("the status must only report: got %+v", got)
	}

	finishRenewal := func() {
		r := f.newRenewal()
		r.installed = []string{"web"}
		must.OK(t, r.finish(t.Context(), &Outcome{}, nil))
	}
	for range 3 { // the generation of the presented certificate is pruned
		finishRenewal()
		f.renew()
	}
	got := servedAlarm(must.Get(f.Health(t.Context()))(t))
	for _, want := range []string{"dovecot.service", "[host.web3] in fleet.toml", `dovecot = ["web.test"]`} {
		if !strings.Contains(got.Reason, want) {
			t.Errorf("%q is not in %q", want, got.Reason)
		}
	}

	f.ignoreReloads(false)
	finishRenewal()
	got = servedAlarm(must.Get(f.Health(t.Context()))(t))
	if calls := *f.calls.Load(); strings.Count(calls, "ReloadUnit") != 4 || got.Level != alarm.None {
		t.Errorf("got the calls %q and the alarm %+v", calls, got)
	}
}

func TestUnlistedServiceIsProbedOnceForEachCertificate(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	for name, present := range map[string]func(*unlistedFixture){
		"own certificate": func(f *unlistedFixture) {
			_, pair := f.issue(testca.New(t, "site"), "mail.test", time.Time{})
			f.presented.Store(pair)
		},
		"no certificate": func(f *unlistedFixture) { f.presented.Store(nil) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newUnlistedFixture(t, "dovecot.service", "127.0.0.1:993")
			present(f)
			wantProbes := func(when string, want int32) {
				t.Helper()
				if got := f.handshakes.Swap(0); got != want {
					t.Errorf("%s: got %d probes, want %d", when, got, want)
				}
			}
			f.updateUnlistedServices(t.Context())
			wantProbes("renewal", 1)
			mustReconcile(t, f.Agent)
			wantProbes("pass after the renewal", 0)
			must.Get(f.Health(t.Context()))(t)
			wantProbes("status", 1)

			f.renew()
			mustReconcile(t, f.Agent)
			mustReconcile(t, f.Agent)
			wantProbes("passes after a renewal that has crashed", 1)
		})
	}
}

func TestUnlistedServiceThatMissesItsProbeIsReloadedLater(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	for name, setAbsent := range map[string]func(*unlistedFixture, bool){
		"timeout": func(f *unlistedFixture, isAbsent bool) { f.hangs.Store(isAbsent) },
		"busy unit": func(f *unlistedFixture, isAbsent bool) {
			f.setUnit("dovecot.service", map[bool]string{true: "reloading", false: "active"}[isAbsent], true)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newUnlistedFixture(t, "dovecot.service", "127.0.0.1:993")
			mustReconcile(t, f.Agent)
			f.renew()
			setAbsent(f, true)
			f.updateUnlistedServices(t.Context())
			setAbsent(f, false)
			mustReconcile(t, f.Agent)
			if f.presented.Load() != f.installed.Load() {
				t.Error("the service keeps its outdated certificate")
			}
		})
	}
}

func TestServiceIsListedUnderEachNameOfItsUnit(t *testing.T) {
	for _, tc := range []struct {
		profile, running, listed string
		want                     bool
	}{
		{"postfix", "postfix@-.service", "postfix.service", true},
		{"redis", "redis-server.service", "redis.service", true},
		{"postfix", "postfix@-.service", "postfix@out.service", false},
		{"dovecot", "dovecot.service", "", false},
	} {
		a := &Agent{config: &config.Config{Certificates: []config.Certificate{{Profile: config.General, Service: config.Service{Unit: tc.listed}}}}}
		if got := a.isListed(tc.profile, config.Service{Unit: tc.running, Probe: "127.0.0.1:1"}); got != tc.want {
			t.Errorf("%+v: got %t", tc, got)
		}
	}
}
