// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestDocumentedSinkRoleKeepsHostRole checks that the documented commands for a token sink add a
// role to the host without removing the role that "omen init" created.
func TestDocumentedSinkRoleKeepsHostRole(t *testing.T) {
	t.Parallel()
	text := must.Get(mdtest.ReadPage("../../docs/secrets.md#give-bao-agent-or-a-script-an-openbao-token"))(t)
	script := "set -e\n"
	for _, block := range mdtest.ParseBlocks(string(text)) {
		if block.Lang != "console" {
			continue
		}
		for _, exchange := range must.Get(mdtest.ParseExchanges(block.Text))(t) {
			if strings.HasPrefix(exchange.Command, "bao write auth/tpm/") {
				script += exchange.Command + "\n"
			}
		}
	}
	f := newInitializedFleet(t, "")
	web4 := f.Enrol("web4", "nginx", "web4.example.test")
	for range 2 {
		runShell(t, script).expect(0)
		if roles := fmt.Sprint(f.Read(fleettest.AuthPath + "/host/web4")["roles"]); roles != "[omen bao-agent]" {
			t.Errorf("the host has the roles %s", roles)
		}
		web4.Renew(fleettest.PKIPath, "web4.nginx", "web4.example.test")
	}
}
