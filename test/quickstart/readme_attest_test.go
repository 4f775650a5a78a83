// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import "testing"

// TestReadmeQuickStartIsAttested follows the README's quick start with the real Keylime agent, and
// waits until the verifier attests it.
func TestReadmeQuickStartIsAttested(t *testing.T) {
	e := newKeylimeEnvWithoutAgent(t)
	n := e.addNodeWithoutOmen("node1")
	e.runPage(n, page{path: "README.md", sections: []string{"Quick start"}})
	uuid := n.uuid()
	e.waitForAgentRecord(uuid, func(record agentRecord) bool { return record.Count > 0 })
	registered := n.mustRun("journalctl --quiet --output=short-unix --unit=keylime_agent --grep='Agent .* activated' | head -n 1 | cut -d. -f1")
	t.Logf("the first attestation came within %s s of the registration", e.mustRun("echo $(($(date +%s) - "+registered+"))"))
	e.waitForAttestations(uuid)
	e.waitForKeylimeState(n, "attested")
	e.waitForNoProblems()
}
