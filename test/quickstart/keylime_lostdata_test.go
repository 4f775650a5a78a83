// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import "testing"

// TestApplyBringsHostsBackAfterLossOfDatabases follows the last sentence of "Import the policies", in both modes.
func TestApplyBringsHostsBackAfterLossOfDatabases(t *testing.T) {
	for mode, fleet := range map[string]string{"pull": pullFleet, "push": pushFleet} {
		t.Run(mode, func(t *testing.T) {
			e := newKeylimeEnv(t)
			n := e.addNode("node1")
			n.shortenPushRetries()
			uuid := e.attestFreshHosts(n, fleet)

			const servers = " keylime_verifier.service keylime_registrar.service"
			e.mustRun("systemctl stop" + servers + " && rm /var/lib/keylime/*.sqlite* && systemctl start" + servers)
			e.waitForKeylimeState(n, "deleted")
			e.mustRun("keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy policy.json")
			e.expect(0, "omen apply --yes --wait 4m", "make the Keylime agent register again", `^node1 +attested by Keylime \(policy "base"\)`)
			e.waitForAttestations(uuid)
			e.expect(0, "omen plan", "nothing to do")
		})
	}
}
