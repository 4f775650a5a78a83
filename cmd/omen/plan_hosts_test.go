// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

func TestPlanCoversOnlyNamedHosts(t *testing.T) {
	joined := openbao.Host{AKName: "00", State: openbao.StateActive, Roles: []string{"omen"}}
	startStagingStub(t).Set("auth/tpm/hosts/detailed", baostub.Listing{"web": joined, "unlisted": joined})
	t.Setenv("BAO_NAMESPACE", "staging")
	must.OK(t, os.WriteFile(defaultFleetFile, []byte(stubServerLine+"[defaults]\nssh_user = 'root'\n[host.web]\n[host.db]\nnginx = 'db.test'\n"), 0o600))
	for host, tc := range map[string]struct {
		code           int
		want, unwanted string
	}{
		"web":  {0, "check over SSH", "+ db"},
		"db":   {exitDifference, "+ db", "~ web"},
		"typo": {exitUsage, "typo is not in fleet.toml", ""},
	} {
		code, stdout, stderr := runOmen(t, "plan", "--strict", host)
		baostub.CheckText(t, stdout+stderr, tc.want, tc.unwanted)
		if code != tc.code {
			t.Errorf("%s: exit code %d, want %d", host, code, tc.code)
		}
	}
}
