// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestDocumentedSinkRoleKeepsHostRole checks that the documented commands for a token sink add a
// role to the host without removing the role that "omen init" created.
func TestDocumentedSinkRoleKeepsHostRole(t *testing.T) {
	text, err := os.ReadFile("../../docs/configuration.md")
	must.OK(t, err)
	blocks := mdtest.ParseBlocks(string(text))
	index := slices.IndexFunc(blocks, func(b mdtest.Block) bool { return strings.Contains(b.Text, "auth/tpm/role/bao-agent") })
	if index < 0 {
		t.Fatal("the page does not create the role bao-agent")
	}
	f := newInitializedFleet(t, "")
	spire := f.Enrol("spire", "nginx", "spire.example.test")
	for range 2 {
		runShell(t, "set -e\n"+blocks[index].Text).expect(0)
		if roles := fmt.Sprint(f.Read(fleettest.AuthPath + "/host/spire")["roles"]); roles != "[bao-agent omen]" {
			t.Errorf("the host has the roles %s", roles)
		}
		spire.Renew(fleettest.PKIPath, "spire.nginx", "spire.example.test")
	}
}
