// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

// TestFindLocatesKeylimeUnits looks up each Keylime unit in the same way as package install.
func TestFindLocatesKeylimeUnits(t *testing.T) {
	f := newFixture(t)
	for _, want := range []struct{ profile, unit, user, program string }{
		{keylime.Verifier, verifierUnit, "keylime", "/usr/bin/keylime_verifier"},
		{keylime.Registrar, registrarUnit, "keylime", "/usr/bin/keylime_registrar"},
		{keylime.Agent, agentUnit, "root", "/usr/bin/keylime_agent"},
	} {
		profile, _ := keylime.Find(want.profile)
		svc := f.findService(service.Spec{Root: "/", Units: profile.Units})
		if svc.Name() != want.unit || svc.Account().Name != want.user || !slices.Equal(svc.Executables(), []string{want.program}) {
			t.Errorf("%s: found %s, user %s, %v", want.unit, svc.Name(), svc.Account().Name, svc.Executables())
		}
	}
}

func (f *fixture) findService(spec service.Spec) service.Controller {
	f.t.Helper()
	svc, err := service.Find(f.t.Context(), spec)
	must.OK(f.t, err)
	f.t.Cleanup(svc.Close)
	return svc
}

// TestFindAcceptsHyphenatedUnitName covers distributions that name the unit keylime-agent.service.
func TestFindAcceptsHyphenatedUnitName(t *testing.T) {
	f := newFixture(t)
	f.systemctl("mask", "--runtime", agentUnit)
	t.Cleanup(func() { f.systemctl("unmask", "--runtime", agentUnit) })
	f.writeFile("/etc/systemd/system/keylime-agent.service", "[Service]\nExecStart=/usr/bin/keylime_agent\n")
	f.systemctl("daemon-reload")
	f.systemctl("start", "keylime-agent.service")
	t.Cleanup(func() { f.systemctl("stop", "keylime-agent.service") })
	f.waitForListener(agentUnit)
	f.mustRenew(f.newAgentItem())
	f.wantProperties("keylime-agent.service", map[string]string{"ActiveState": "active"})
	if f.servedSerial(agentUnit) != f.installedSerial("agent") {
		t.Error("the Keylime agent does not serve the installed certificate")
	}
}

// unusableUnits lists the cases in which the installer cannot control the service's unit.
var unusableUnits = map[string]struct {
	prepare func(f *fixture)
	unit    string // unit name in the configuration, if any
	want    []string
}{
	"masked": {
		func(f *fixture) {
			f.systemctl("mask", "--runtime", agentUnit)
			f.t.Cleanup(func() { f.systemctl("unmask", "--runtime", agentUnit) })
		},
		"", []string{agentUnit + " is masked"},
	},
	"masked and configured": {
		func(f *fixture) {
			f.systemctl("mask", "--runtime", agentUnit)
			f.t.Cleanup(func() { f.systemctl("unmask", "--runtime", agentUnit) })
		},
		agentUnit, []string{agentUnit, "masked"},
	},
	"unknown and configured": {func(*fixture) {}, "keylime_agnet.service", []string{"keylime_agnet.service", "not-found"}},
	"invalid unit name":      {func(*fixture) {}, "keylime_agent", []string{"keylime_agent"}},
	"invalid unit file": {
		func(f *fixture) { f.writeDropIn(agentUnit, "[Service]\nExecStart=\n") },
		"", []string{agentUnit, "bad-setting"},
	},
}

func TestUnusableUnitIsRejected(t *testing.T) {
	for name, tc := range unusableUnits {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.startUnits(agentUnit)
			tc.prepare(f)
			agent := f.newAgentItem()
			agent.Service = install.Service{Unit: tc.unit}
			f.wantRejected(agent, func(err error) bool {
				return !slices.ContainsFunc(tc.want, func(substr string) bool { return !strings.Contains(err.Error(), substr) })
			})
		})
	}
}

// wantRejected checks that installing item fails with an error for which want returns true. No file
// may change, and the Keylime agent must not restart.
func (f *fixture) wantRejected(item install.Item, want func(error) bool) {
	f.t.Helper()
	before := f.snapshotFiles()
	id := f.unitProperty(agentUnit, "InvocationID")
	result := f.renew(item)
	if result.err == nil || !want(result.err) {
		f.t.Fatalf("got %v", result.err)
	}
	f.t.Log(result.err)
	f.wantFilesUnchanged(before)
	if f.unitProperty(agentUnit, "InvocationID") != id {
		f.t.Error("the agent was restarted")
	}
}

// environmentSetters lists the ways to set an environment variable for a unit. Such a variable
// takes precedence over Omen's Keylime drop-in.
var environmentSetters = map[string]func(f *fixture, assignment string){
	"Environment=": func(f *fixture, assignment string) {
		f.writeDropIn(agentUnit, "[Service]\nEnvironment=A=1 \""+assignment+"\"\n")
	},
	"EnvironmentFile=": func(f *fixture, assignment string) {
		f.writeFile("/etc/default/keylime_agent", "# set by hand\nA=1\n  "+assignment+"\n")
		f.writeDropIn(agentUnit, "[Service]\nEnvironmentFile=-/etc/default/keylime_nonexistent\nEnvironmentFile=-/etc/default/keylime_*\n")
	},
}

func TestEnvOverrideIsRejected(t *testing.T) {
	for name, setVariable := range environmentSetters {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.startUnits(agentUnit)
			setVariable(f, "KEYLIME_AGENT_SERVER_CERT=/etc/ssl/own.crt")
			f.wantRejected(f.newAgentItem(), func(err error) bool {
				return errors.Is(err, keylime.ErrOverridden) && strings.Contains(err.Error(), "KEYLIME_AGENT_SERVER_CERT")
			})
		})
		t.Run(name+", unrelated variable", func(t *testing.T) {
			f := newFixture(t)
			f.startUnits(agentUnit)
			setVariable(f, "KEYLIME_AGENT_UUID=d432fbb3-d2f1-4a97-9ef7-75bd81c00001")
			f.mustRenew(f.newAgentItem())
		})
	}
}
