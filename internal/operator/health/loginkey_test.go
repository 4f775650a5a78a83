// SPDX-License-Identifier: Apache-2.0

package health

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/util/lists"
)

func TestLoginKeyFindings(t *testing.T) {
	const bothCauses = "as after a reinstallation or a downgrade, or an intruder"
	for name, tc := range map[string]struct {
		change        func(*fixture)
		text, command string
	}{
		"lost key":               {change: func(*fixture) {}, text: bothCauses, command: "omen apply web"},
		"key used since":         {change: func(f *fixture) { f.web.LoginKey.UsedSince = true }, text: bothCauses},
		"violations are unknown": {change: func(f *fixture) { f.Keylime = nil }, text: bothCauses},
		"violation": {change: func(f *fixture) {
			violator := keylimestate.Host{Name: f.web.Name, Violation: new(keylimestate.Violation)}
			f.Keylime = keylimestatus.NewAttestations(&keylimestate.Fleet{Hosts: []keylimestate.Host{violator}})
		}, text: bothCauses},
		"only the file has the key": {change: func(f *fixture) {
			f.web.LoginKey = nil
			f.file.Hosts[0].LoginKey = fleet.On
		}, text: "does not require the login key", command: runline.Apply().String()},
		"intruder has logged in first": {change: func(f *fixture) {
			f.web.LoginKey = &loginkey.Status{DefaultKey: "ed25519-aa", FromLogin: true, RefusedAt: f.Time, UsedSince: true}
		}, text: "logged in first", command: "omen apply web"},
		"old key used after root's refusal": {change: func(f *fixture) { f.web.LoginKey.UsedAfterOtherKey = true }, text: "revoke", command: "omen apply web"},
		"new key has not signed": {change: func(f *fixture) {
			f.web.LoginKey = &loginkey.Status{Public: "ed25519-aa", AwaitsLogin: true}
		}, text: "has not logged in with the key", command: runline.AgentReport().String()},
		"true, but the key is from a login": {change: func(f *fixture) {
			f.web.LoginKey = &loginkey.Status{DefaultKey: "ed25519-aa"}
			f.file.Hosts[0].LoginKey = fleet.On
		}, text: "No operator has recorded", command: runline.Apply().String()},
		"no key": {change: func(f *fixture) {
			f.web.LoginKey = nil
			f.web.Report.CreatesLoginKey = true
			f.raise("login-key", "warning")
		}, text: "has no login key", command: runline.AgentReport().String()},
		"off without the line": {change: func(f *fixture) { f.web.LoginKey = new(loginkey.Status) }, text: "is off", command: runline.Apply().String()},
		"older plugin": {change: func(f *fixture) {
			f.web.LoginKey = nil
			f.Fleet.Value.RecordsLoginKeys = false
		}, text: "plugin is older", command: runline.Init().String()},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.web.LoginKey = &loginkey.Status{Public: "ed25519-aa", RefusedAt: f.Time}
			tc.change(f)
			r := Assess(f.Snapshot, f.file)
			if r.OK || len(r.Findings) != 1 {
				t.Fatalf("%q", describe(r))
			}
			if got := r.Findings[0]; !strings.Contains(got.Message, tc.text) || got.Command != tc.command {
				t.Errorf("%q", describe(r))
			}
		})
	}
}

func TestSharedLoginKeyIsReportedForTheNewcomer(t *testing.T) {
	for ssh, wantCommand := range map[fleet.Switch]string{fleet.Unset: "omen apply web", fleet.Off: ""} {
		f := newFixture(t)
		f.file.Hosts[0].SSHSetting = ssh
		template := *f.web
		template.Name = "zz-template"
		f.web.Enrolled = template.Enrolled.Add(time.Hour)
		f.Hosts = append(f.Hosts, &template)
		shared := lists.Filter(Assess(f.Snapshot, f.file).Findings, func(f *Finding) bool { return strings.Contains(f.Message, "same login key") })
		if len(shared) != 1 || shared[0].Host != "web" || shared[0].Level != Warning || shared[0].Command != wantCommand {
			t.Errorf("ssh %v: got %+v", ssh, shared)
		}
	}
}

func TestHostWithoutLoginKeyIsHealthyOnlyForAReason(t *testing.T) {
	for name, tc := range map[string]struct {
		change    func(*fixture)
		wantNotes int
	}{
		"older omen-agent": {change: func(f *fixture) { f.web.Report.CreatesLoginKey = false }, wantNotes: 1},
		"false":            {change: func(f *fixture) { f.file.Hosts[0].LoginKey = fleet.Off }},
		"off, no fleet file": {change: func(f *fixture) {
			f.web.LoginKey = new(loginkey.Status)
			f.file = nil
		}},
	} {
		f := newFixture(t)
		f.web.LoginKey = nil
		f.web.Report.CreatesLoginKey = true
		tc.change(f)
		if r := Assess(f.Snapshot, f.file); !r.OK || len(r.Findings) != tc.wantNotes {
			t.Errorf("%s: %q", name, describe(r))
		}
	}
}

func TestHostsWithOwnKeysOrWithoutKeysShareNone(t *testing.T) {
	for _, keys := range [][2]*loginkey.Status{{{DefaultKey: "ed25519-aa"}, {DefaultKey: "ed25519-bb"}}, {{}, {}}, {nil, nil}} {
		f := newFixture(t)
		other := *f.web
		other.Name = "db"
		f.web.LoginKey, other.LoginKey = keys[0], keys[1]
		f.Hosts = append(f.Hosts, &other)
		for _, finding := range Assess(f.Snapshot, f.file).Findings {
			if strings.Contains(finding.Message, "same login key") {
				t.Errorf("with the keys %+v and %+v: %s", keys[0], keys[1], finding.Message)
			}
		}
	}
}
