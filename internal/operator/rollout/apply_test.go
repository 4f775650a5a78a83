// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

// serveFleet makes the stub respond like a fleet with the enrolled hosts "db" and "web".
func (s *stubBao) serveFleet(t *testing.T) {
	t.Helper()
	root := x509util.EncodePEM(s.server.Certificate())
	document := must.Get(joindoc.Document{
		Addresses: []string{"https://bao.example.test:8200"}, AuthPath: "auth/tpm", Role: "omen", ServerCA: root,
		PKI: joindoc.Mount{Path: "pki_int", Root: root},
	}.Encode())(t)
	s.set("auth/tpm/fleet", openbao.Lock{Digest: joindoc.Digest(document)})
	s.set("auth/tpm/join-document/"+joindoc.Digest(document), fields{"document": string(document)})
	s.set("pki_int/issuer/default/json", fields{"certificate": root})
	s.set("auth/tpm/hosts/detailed", listing{"db": openbao.Host{AKName: "00"}, "web": openbao.Host{AKName: "00"}})
	s.set("pki_int/roles", listing{"db.nginx": nil})
	s.set("pki_int/roles/db.nginx", fields{"server_flag": true, "allowed_domains": []string{"db.test"}})
	s.set("sys/internal/ui/mounts", fields{"secret": fields{"kv/": fields{"type": "kv", "options": fields{"version": "2"}}}})
	s.client.PluginVersion = "v0.3.0"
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
		responses      fields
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
		"no CA":                            {file: twoHosts, responses: fields{"pki_int/issuer/default/json": nil}, want: "has no CA"},
		"unreadable policies":              {file: twoHosts, responses: fields{"sys/policies/detailed/acl": denied()}, want: "permission denied"},
		"rename without a secret":          {file: renamed, want: "web/rename"},
		"rename with a secret":             {file: renamed, responses: fields{"kv/subkeys/hosts/web/key": fields{"subkeys": fields{"a": nil}}}, want: "Copy it"},
		"rename with a hidden secret":      {file: renamed, responses: fields{"kv/subkeys/hosts/web/key": denied()}, want: "cannot tell whether"},
		"hidden Keylime state":             {file: agent, responses: fields{"auth/tpm/keylime": denied()}, want: "roles/web.agent"},
		"hidden Keylime state with attest": {file: agent + "attest = false\n", responses: fields{"auth/tpm/keylime": denied()}, want: "permission denied"},
		"unreadable Keylime state":         {file: agent, responses: fields{"auth/tpm/keylime": broken()}, want: "storage failed"},
		"uncertified TPM keeps the other classes": {
			file:      "[host.new]\n" + fleet.UncertifiedTPMSetting(webTPM),
			responses: fields{"auth/tpm/role/omen": fields{"ek_classes": []string{"hardware"}}}, want: "ek_classes=hardware",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestRun(t)
			r.serveFleet(t)
			for request, response := range tc.responses {
				r.set(request, response)
			}
			p, _ := Apply(r.client, Rollout{Fleet: mustParse(t, tc.file), OnlyHosts: tc.only, Options: fleet.Options{Version: tc.version}, Runner: r})
			got := strings.Join(p.Commands(), "\n")
			if p.Err() != nil {
				got = p.Err().Error()
			}
			checkText(t, got, tc.want, tc.unwanted)
		})
	}
}
