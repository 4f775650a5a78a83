// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import "testing"

const pullFleet = serverFleet + `
[host.node1]
address       = "10.99.0.11"
agent         = ["node1.example.test"]
agent_version = "0.2.9"
attest        = "base"
`

// TestPullAgentIsAttested starts with two fresh hosts that have Keylime installed, and checks that
// the agent gets attested. It then tests renewals, an outage, a quarantine and the removal of the
// host.
func TestPullAgentIsAttested(t *testing.T) {
	s := newKeylimeEnv(t)
	n := s.addNode("node1")
	uuid := s.attestFreshHosts(n, pullFleet)
	s.renewBothHosts(n, uuid)
	s.surviveOutage(n, uuid)
	s.quarantineAndRecover(n, uuid)
	s.restoreDeletedAgent(n, uuid)
	s.reportUnknownMachine()
	s.removeHost(n, uuid)
}

// attestFreshHosts runs omen init and omen apply, stores the runtime policy, and returns the UUID
// of the attested agent. The policy comes last because storing it needs the tenant's certificate.
func (s *keylimeEnv) attestFreshHosts(n keylimeNode, fleet string) (uuid string) {
	s.pollFaster()
	s.mustRun("omen init --yes --virtual-roots vendor.pem")
	s.WriteFile("/root/fleet.toml", fleet)
	s.expect(10, "omen apply --yes --wait 30s", `node1 .* the verifier has no runtime policy "base"`,
		"keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy POLICY.json")
	s.expect(0, getVerifierAgent, `"uuids": \[\]`)

	s.mustRun("keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy policy.json")
	uuid = n.uuid()
	s.waitForAttestations(uuid)
	s.waitForKeylimeState(n, "attested")
	s.expect(0, "omen apply --yes --wait 1m", `^node1 +attested by Keylime \(policy "base"\)`)
	s.expect(0, "omen plan", "nothing to do")
	s.expect(0, "omen hosts", `KEYLIME$`, `^node1 .* attested$`)
	s.expect(0, "omen host node1", `^Keylime +attested`)
	s.waitForNoProblems()
	s.expect(0, "omen-agent verify")
	n.expect(0, "omen-agent verify")
	return uuid
}

// renewBothHosts renews the certificates of the node and the server. It checks that attestation
// continues and that the agent is not added to the verifier again. The renewal restarts the
// verifier, which also shortens its retry period from 62 to 14 seconds for surviveOutage.
func (s *keylimeEnv) renewBothHosts(n keylimeNode, uuid string) {
	s.WriteFile("/etc/keylime/verifier.conf.d/10-retries.conf", "[verifier]\nmax_retries = 3\n")
	for _, h := range []*debianHost{n.debianHost, s.debianHost} {
		before := s.waitForAttestations(uuid)
		h.mustRun("omen-agent renew")
		if after := s.waitForAttestations(uuid); after.Count <= before.Count {
			s.t.Errorf("the renewal on %s reset the count from %d to %d", h.name, before.Count, after.Count)
		}
	}
}

// surviveOutage powers the node off until the verifier gives up on it. It checks that attestation
// resumes after the next boot without any operator command.
func (s *keylimeEnv) surviveOutage(n keylimeNode, uuid string) {
	n.powerOff()
	s.waitForKeylimeState(n, "given-up")
	s.expect(10, "omen status", "^node1 .* given-up", "omen-agent doctor")
	s.expect(10, "omen hosts --problems", "^node1 ")
	s.wantActive(n)

	n.powerOn()
	s.waitForAttestations(uuid)
	n.expect(0, "omen-agent doctor --check keylime-agent-identity")
	s.waitForKeylimeState(n, "attested")
	s.waitForNoProblems()
}

// quarantineAndRecover violates the runtime policy, and follows the documented recovery.
func (s *keylimeEnv) quarantineAndRecover(n keylimeNode, uuid string) {
	n.violatePolicy()
	s.waitForKeylimeState(n, "failing")
	s.waitForHostState(n, "quarantined")
	s.expect(10, "omen status", "^node1 .* failing", "omen enable node1")
	s.expect(0, "omen host node1", `^Keylime +failing`)
	n.expect(3, "omen-agent report", "host-disabled")

	n.powerOff()
	n.powerOn()
	s.expect(0, "omen enable --yes node1")
	s.waitForAttestations(uuid)
	s.waitForKeylimeState(n, "attested")
	s.wantActive(n)
	n.mustRun("omen-agent renew")
	s.waitForNoProblems()
}

// restoreDeletedAgent deletes the agent from the verifier. It checks that omen apply adds the agent
// again only if the operator names its host explicitly.
func (s *keylimeEnv) restoreDeletedAgent(n keylimeNode, uuid string) {
	s.mustRun("keylime_tenant -c delete --uuid " + uuid)
	s.waitForKeylimeState(n, "deleted")
	s.expect(10, "omen apply --yes --wait 6s", "was deleted from the verifier", "omen apply node1")
	s.expect(0, "omen apply --yes --wait 2m node1", `^node1 +attested by Keylime`)
}

// reportUnknownMachine registers an agent whose TPM belongs to no enrolled host, and checks that
// omen status reports it.
func (s *keylimeEnv) reportUnknownMachine() {
	unknown := s.addNode("node2")
	unknown.configureManually(withoutMTLS)
	unknown.mustRun("systemctl start keylime_agent.service")
	uuid := unknown.uuid()
	s.waitForOutput("omen status", "unknown machine .*"+uuid)
	s.expect(0, "bao read -format=json auth/tpm/keylime", uuid)
	s.expect(0, getVerifierAgent+uuid, `"code": 404`)

	unknown.powerOff()
	s.mustRun("keylime_tenant -c regdelete --uuid " + uuid)
	s.waitForNoProblems()
}

// removeHost checks that omen remove deletes the agent from the verifier and the registrar.
func (s *keylimeEnv) removeHost(n keylimeNode, uuid string) {
	s.WriteFile("/root/fleet.toml", serverFleet)
	s.expect(0, "omen remove --yes "+n.name)
	s.waitForOutput(getVerifierAgent+uuid, `"code": 404`)
	s.waitForOutput(getRegistrarAgent+uuid, `"code": 404`)
	s.waitForNoProblems()
}
