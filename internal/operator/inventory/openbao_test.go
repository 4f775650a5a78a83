// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"encoding/json"
	"maps"
	"net/http"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
)

func TestImportListsOnlyExistingGrants(t *testing.T) {
	const quarantines = `path "auth/tpm/*" { capabilities = ["update"] }`
	for name, tc := range map[string]struct {
		role, policy string
		override     openbao.Fields
		line         string
		want         bool
	}{
		"own role":                    {role: "web.nginx", line: "site.test", want: true},
		"role does not sign the name": {role: "web.nginx", override: openbao.Fields{"allow_bare_domains": false}, line: "site.test"},
		"unknown client role":         {role: "web.backup", override: openbao.Fields{"server_flag": false}, line: "site.test"},
		"role of another host":        {role: "db.nginx", line: "site.test"},
		"granted role":                {role: "shared", policy: `path "pki/sign/shared" { capabilities = ["update"] }`, line: "site.test", want: true},
		"denied role":                 {role: "shared", policy: `path "pki/sign/shared" { capabilities = ["deny"] }`, line: "site.test"},
		"role in another engine":      {role: "shared", policy: `path "ssh/sign/shared" { capabilities = ["update"] }`, line: "site.test"},
		"role of the site":            {role: "web.postgresql", override: openbao.Fields{"not_after_bound": "permit"}, policy: `path "pki/sign/web.nginx" { capabilities = ["update"] }`, line: "site.test"},
		"role of the operator":        {role: "web.backup", line: "backup ="},
		"tenant may quarantine":       {role: "web.tenant", policy: quarantines, line: "auto_quarantine", want: true},
		"tenant may not quarantine":   {role: "web.tenant", line: "auto_quarantine"},
		"no tenant":                   {role: "web.nginx", policy: quarantines, line: "auto_quarantine"},
		"no pinned boot":              {role: "web.nginx", line: "boot ="},
	} {
		t.Run(name, func(t *testing.T) {
			role := openbao.Fields{"server_flag": true, "allow_bare_domains": true, "allowed_domains": []string{"site.test"}, "not_before_bound": "forbid", "not_after_bound": "forbid"}
			maps.Copy(role, tc.override)
			responses := map[string]openbao.Fields{
				"/v1/auth/tpm/hosts/detailed":        {"keys": []string{"web"}, "key_info": openbao.Fields{"web": openbao.Host{}}},
				"/v1/sys/policies/acl/omen-host-web": {"policy": tc.policy},
				"/v1/pki/roles":                      {"keys": []string{tc.role}},
				"/v1/pki/roles/" + tc.role:           role,
				"/v1/ssh/roles/" + tc.role:           role,
			}
			server := proxy.ServeTLS(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				json.NewEncoder(w).Encode(openbao.Fields{"request_id": "1", "data": responses[r.URL.Path]})
			}))
			t.Setenv("BAO_ADDR", server.URL)
			t.Setenv("BAO_CACERT", server.CAFile)
			t.Setenv("BAO_TOKEN", "test")
			bao := openbao.Connect(t.Context())
			bao.AuthPath = openbao.DefaultAuthPath
			bao.PKIMounts = []string{"pki"}
			file := FromOpenBao(bao, Defaults{}).FleetFile()
			must.OK(t, bao.Err())
			if strings.Contains(file, tc.line) != tc.want {
				t.Errorf("the file must contain %q: %t\n%s", tc.line, tc.want, file)
			}

			bao.PKIMounts = nil
			FromOpenBao(bao, Defaults{})
			if bao.Err() == nil {
				t.Error("the import succeeds although the PKI roles are hidden")
			}
		})
	}
}
