// SPDX-License-Identifier: Apache-2.0

package join

import (
	"cmp"
	"context"
	"crypto/x509"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/tpmsim"
)

const successorTable = `[[certificate]]
name = "next"
profile = "general"
usage = "client"
common_name = "web.example.test"
files.directory = "/var/lib/next"
service.unit = "next.service"
`

func testPredecessorStaysUntilSuccessorWorks(t *testing.T, sim *tpmsim.TPM) {
	for name, tc := range map[string]struct {
		state, record                                   string
		isVerified, isUnrelated, force, isGone, isStuck bool
		wantErr                                         string
		wantKept                                        bool
	}{
		"works":                  {state: "active", isVerified: true},
		"failed":                 {state: "failed", wantErr: "has failed, and cannot replace", wantKept: true},
		"not configured yet":     {state: "active", wantKept: true},
		"forced":                 {state: "active", force: true},
		"failed, but forced":     {state: "failed", force: true},
		"idle job":               {state: "inactive", isVerified: true, wantKept: true},
		"corrupt record":         {state: "inactive", record: `{"version": 1, "pend`, isVerified: true, wantKept: true},
		"newer record":           {state: "inactive", record: `{"version": 2}`, isVerified: true, wantKept: true},
		"unrelated failure":      {state: "failed", isUnrelated: true},
		"unrelated and stopped":  {state: "inactive", isUnrelated: true},
		"old unit is gone":       {state: "active", isVerified: true, isGone: true, wantKept: true},
		"update fails afterward": {state: "active", isVerified: true, isStuck: true, wantErr: "were undone", wantKept: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newJoinFixture(t, sim)
			f.mustJoin()
			f.installCertificate()
			f.installNamedCertificate("next")
			if !tc.isVerified {
				writeFile(t, install.DefaultStateDir+"/next/doubts", `{"version": 1, "doubts": [{"certificate": "next", "reason": "new"}]}`)
			}
			if !tc.isUnrelated {
				writeFile(t, successionsPath, cmp.Or(tc.record, `{"version": 1, "pending": [{"predecessor": "web", "successor": "next"}]}`))
			}
			if !tc.isGone {
				f.systemd.SetUnit("web.service", nil)
			}
			if tc.isStuck {
				f.systemd.Fail("EnableUnitFiles")
			}
			f.systemd.SetUnit("next.service", systemdtest.Properties{"ActiveState": tc.state})
			before := string(must.Get(os.ReadFile(f.ConfigPath))(t)) + webTable + "service.action = 'restart'\n" + successorTable
			writeFile(t, f.ConfigPath, before)
			f.Customization = Customization{Settings: must.Get(settings.Parse("alarm.command = ['/bin/true']"))(t), Remove: []string{"tls-client"}, Force: tc.force}

			canceled, cancel := context.WithCancel(t.Context())
			cancel()
			_, err := f.checkSuccessors(canceled, must.Get(f.loadAgent())(t), nil)
			wantError(t, err, "canceled")

			result, err := f.Run(t.Context())
			wantError(t, err, tc.wantErr)
			wantExists(t, installedCertificate, tc.wantKept)
			if err != nil {
				wantContent(t, f.ConfigPath, before)
				return
			}
			if pending := must.Get(readSuccessions())(t).Pending; tc.wantKept && len(pending) != 1 {
				t.Errorf("the next join would find the successions %v", pending)
			}
			after := string(must.Get(os.ReadFile(f.ConfigPath))(t))
			if strings.Contains(after, webTable) != tc.wantKept || (len(result.Kept) > 0) != tc.wantKept {
				t.Errorf("the result keeps %v, and agent.toml is:\n%s", result.Kept, after)
			}
		})
	}
}

func TestSuccessorTakesPortOrName(t *testing.T) {
	server := func(unit, address, name string) agent.Certificate {
		return agent.Certificate{
			Config: &config.Certificate{Profile: config.General, Service: config.Service{Unit: unit, Probe: address}},
			Leaf:   &install.Inspected{Presented: []*x509.Certificate{{DNSNames: []string{name}}}},
		}
	}
	for name, tc := range map[string]struct {
		next agent.Certificate
		want bool
	}{
		"same port":    {next: server("new", ":443", "b.example.test"), want: true},
		"same name":    {next: server("new", ":8443", "a.example.test"), want: true},
		"wildcard":     {next: server("old", ":443", "*.example.test"), want: true},
		"another site": {next: server("old", ":443", "b.example.test")},
		"unrelated":    {next: server("new", ":8443", "b.example.test")},
	} {
		s := takeover{predecessor: server("old", ":443", "a.example.test"), successor: tc.next}
		if got := s.sharesPortOrNewName(nil); got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
