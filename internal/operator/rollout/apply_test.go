// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

// serveFleet makes the stub respond like a fleet with the enrolled hosts "db" and "web".
func serveFleet(t *testing.T, s *baostub.Stub) {
	t.Helper()
	root := x509util.EncodePEM(s.Server.Certificate())
	document := must.Get(joindoc.Document{
		Addresses: []string{"https://bao.example.test:8200"}, AuthPath: "auth/tpm", Role: "omen", ServerCA: root,
		PKI: joindoc.Mount{Path: "pki_int", Root: root}, KeylimeClients: &joindoc.Mount{Path: "pki_clients", Root: root},
	}.Encode())(t)
	s.Set("auth/tpm/fleet", openbao.Lock{Digest: joindoc.Digest(document)})
	s.Set("auth/tpm/join-document/"+joindoc.Digest(document), openbao.Fields{"document": string(document)})
	s.Set("pki_int/issuer/default/json", openbao.Fields{"certificate": root})
	s.Set("pki_clients/issuer/default/json", openbao.Fields{"certificate": root})
	s.Set("auth/tpm/hosts/detailed", baostub.Listing{"db": openbao.Host{AKName: "00"}, "web": openbao.Host{AKName: "00"}})
	s.Set("pki_int/roles", baostub.Listing{"db.nginx": nil})
	s.Set("pki_int/roles/db.nginx", openbao.Fields{"server_flag": true, "allowed_domains": []string{"db.test"}, "not_before_bound": "forbid", "not_after_bound": "forbid"})
	s.Set("sys/internal/ui/mounts", openbao.Fields{"secret": openbao.Fields{"kv/": openbao.Fields{"type": "kv", "options": openbao.Fields{"version": "2"}}}})
	s.Client.PluginVersion = "v0.3.0"
}

func TestApplyRefusesUnsafePlans(t *testing.T) {
	const (
		twoHosts  = "[host.db]\nnginx = [\"db.test\"]\n[host.web]\nnginx = [\"web.test\"]\n"
		movedName = "[host.db]\n[host.web]\nnginx = [\"db.test\"]\n"
		renamed   = "[host.www]\nwas = \"web\"\nsecrets = [\"key\"]\n"
		agent     = "[host.web]\nagent = [\"web.test\"]\n"
	)
	for name, tc := range map[string]struct {
		file, version  string
		only           []string
		responses      openbao.Fields
		want, unwanted string
	}{
		"all hosts":                        {file: twoHosts, want: "roles/db.nginx"},
		"one host":                         {file: twoHosts, only: []string{"web"}, want: "roles/web.nginx", unwanted: "db"},
		"name moves":                       {file: movedName, want: "delete pki_int/roles/db.nginx"},
		"name moves to one host":           {file: movedName, only: []string{"web"}, want: "a name moves from db"},
		"name of an unlisted host":         {file: "[host.web]\nnginx = [\"db.test\"]\n", want: "belongs to host db"},
		"agent as new as the plugin":       {file: twoHosts, version: "0.3.0", want: "the upgrade on web"},
		"agent newer than the plugin":      {file: twoHosts, version: "0.4.0", want: "older than omen-agent"},
		"newer agent on a new host":        {file: "[host.new]\n", version: "0.4.0", want: "the join on new"},
		"no CA":                            {file: twoHosts, responses: openbao.Fields{"pki_int/issuer/default/json": nil}, want: "has no CA"},
		"unreadable policies":              {file: twoHosts, responses: openbao.Fields{"sys/policies/detailed/acl": baostub.Denied()}, want: "permission denied"},
		"rename without a secret":          {file: renamed, want: "web/rename"},
		"rename with a secret":             {file: renamed, responses: openbao.Fields{"kv/subkeys/hosts/web/key": openbao.Fields{"subkeys": openbao.Fields{"a": nil}}}, want: "Copy it"},
		"rename with a hidden secret":      {file: renamed, responses: openbao.Fields{"kv/subkeys/hosts/web/key": baostub.Denied()}, want: "cannot tell whether"},
		"hidden Keylime state":             {file: agent, responses: openbao.Fields{"auth/tpm/keylime": baostub.Denied()}, want: "roles/web.agent"},
		"hidden Keylime state with attest": {file: agent + "attest = false\n", responses: openbao.Fields{"auth/tpm/keylime": baostub.Denied()}, want: "permission denied"},
		"unreadable Keylime state":         {file: agent, responses: openbao.Fields{"auth/tpm/keylime": baostub.Broken()}, want: "storage failed"},

		"name moves from one host":        {file: movedName, only: []string{"db"}, want: "a name moves from db"},
		"name moves from a renamed host":  {file: "[host.sql]\nwas = 'db'\n[host.web]\nnginx = 'db.test'\n", only: []string{"web"}, want: "a name moves from sql"},
		"one renamed host":                {file: "[host.sql]\nwas = 'db'\n", only: []string{"sql"}, want: "delete pki_int/roles/db.nginx"},
		"rename of another host":          {file: renamed + "[host.new]\n", only: []string{"new"}, want: "the join on new"},
		"unreadable role of another host": {file: twoHosts, only: []string{"web"}, responses: openbao.Fields{"pki_int/roles/db.nginx": baostub.Broken()}, want: "storage failed"},
		"unreadable policy of one host":   {file: renamed, only: []string{"www"}, responses: openbao.Fields{"sys/policies/acl/omen-host-web": baostub.Broken()}, want: "storage failed"},
		"unreadable boot":                 {file: "[host.web]\nboot = 'enforce'\n", responses: openbao.Fields{"auth/tpm/verdict/web": baostub.Denied()}, want: "permission denied"},
		"policies can only be listed": {
			file: renamed, only: []string{"www"}, want: "delete sys/policies/acl/omen-host-web",
			responses: openbao.Fields{"sys/policies/acl/omen-host-web": baostub.Denied(), "sys/policies/detailed/acl": baostub.Listing{"omen-host-web": openbao.Fields{"policy": "# empty\n"}}},
		},
		"unreadable secret between hidden ones": {
			file: renamed, want: "storage failed",
			responses: openbao.Fields{"kv/subkeys/hosts/web/key": baostub.Denied(), "kv/subkeys/hosts/www/key": baostub.Broken(), "kv/subkeys/shared/key": baostub.Denied()},
		},
		"uncertified TPM keeps the other classes": {
			file:      "[host.new]\n" + fleet.UncertifiedTPMSetting(webTPM),
			responses: openbao.Fields{"auth/tpm/role/omen": openbao.Fields{"ek_classes": []string{"hardware"}}}, want: "ek_classes=hardware",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestRun(t)
			serveFleet(t, r.Stub)
			for request, response := range tc.responses {
				r.Set(request, response)
			}
			p, _ := NewPlan(r.Client, Rollout{Fleet: mustParse(t, tc.file), OnlyHosts: tc.only, Options: planner.Options{Version: tc.version}, Runner: r})
			got := strings.Join(p.Commands(), "\n")
			if p.Err() != nil {
				got = p.Err().Error()
			}
			baostub.CheckText(t, got, tc.want, tc.unwanted)
		})
	}
}

func TestPollInvalidatesPlanOnlyByFailure(t *testing.T) {
	const file = "[host.db]\nverifier = 'db.test'\nregistrar = 'db.test'\ntenant = 'db.test'\n[host.web]\nagent = 'web.test'\nattest = "
	violation := keylimestate.Status{Violation: true}
	pending := keylimestate.Status{State: keylimestate.Pending}
	for name, tc := range map[string]struct {
		before, after        keylimestate.Status
		newPolicy, wantStale bool
	}{
		"added":     {after: pending},
		"attested":  {before: pending, after: keylimestate.Status{State: keylimestate.Attested}},
		"failed":    {before: pending, after: keylimestate.Status{State: keylimestate.Failing}, wantStale: true},
		"violation": {before: pending, after: violation, wantStale: true},

		"reset clears a known violation":    {newPolicy: true, before: violation, after: violation},
		"reset would clear a new violation": {newPolicy: true, before: pending, after: violation, wantStale: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestRun(t)
			serveFleet(t, r.Stub)
			report := func(status keylimestate.Status) {
				record := keylimestate.Record{Settings: &keylimestate.Settings{Address: "web.test"}, Status: status}
				r.Set("auth/tpm/keylime", keylimestate.Fleet{Hosts: []keylimestate.Host{{Name: "web", Record: record}}})
			}
			report(tc.before)
			hosts := []string{"web"}
			attest := "true"
			if tc.newPolicy {
				attest = "'next'"
			}
			p, _ := NewPlan(r.Client, Rollout{
				Fleet: mustParse(t, file+attest), OnlyHosts: hosts, Options: planner.Options{NamedHosts: hosts, NoSSH: true}, OnResult: func(*Result) {},
			})
			must.OK(t, p.Err())
			report(tc.after)
			err := p.RunSteps(r.Client)
			if !tc.wantStale {
				must.OK(t, err)
			} else if err == nil || !strings.Contains(err.Error(), "after the plan was made") {
				t.Errorf("got %v, want a stale plan", err)
			}
		})
	}
}
