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

// TestPullAgentIsAttested takes two fresh hosts from installed Keylime packages to attested, and
// then through renewals, an outage, a quarantine and the removal of the host.
func TestPullAgentIsAttested(t *testing.T) {
	s := newKeylimeSite(t)
	n := s.addNode("node1")
	uuid := s.attestFreshHosts(n, pullFleet)
	s.renewBothHosts(n, uuid)
	s.surviveOutage(n, uuid)
	s.quarantineAndRecover(n, uuid)
	s.clearWithApply(n, uuid)
	s.reportUnknownMachine()
	s.removeHost(n, uuid)
}

// attestFreshHosts runs omen init and omen apply, stores the runtime policy, and returns the UUID
// of the attested agent. The policy comes last because storing it needs the tenant's certificate.
func (s *keylimeSite) attestFreshHosts(n node, fleet string) (uuid string) {
	s.pollFaster()
	s.types("omen init --yes --virtual-roots vendor.pem")
	s.WriteFile("/root/fleet.toml", fleet)
	s.expect(10, "omen apply --yes --wait 30s", `node1 .* the verifier has no runtime policy "base"`,
		"keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy POLICY.json")
	s.expect(0, verifierAgents, `"uuids": \[\]`)

	s.types("keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy policy.json")
	uuid = n.uuid()
	s.awaitRisingCount(uuid)
	s.awaitKeylimeState(n, "attested")
	s.expect(0, "omen apply --yes --wait 1m", `^node1 +attested by Keylime \(policy "base"\)`)
	s.expect(0, "omen plan", "nothing to do")
	s.expect(0, "omen hosts", `KEYLIME$`, `^node1 .* attested$`)
	s.expect(0, "omen host node1", `^Keylime +attested`)
	s.awaitNoProblems()
	s.expect(0, "omen-agent verify")
	n.expect(0, "omen-agent verify")
	return uuid
}

// renewBothHosts checks that attestation continues, and that the agent is not added again. The
// verifier's restart also shortens its retries from 62 to 14 seconds, for surviveOutage.
func (s *keylimeSite) renewBothHosts(n node, uuid string) {
	s.WriteFile("/etc/keylime/verifier.conf.d/10-retries.conf", "[verifier]\nmax_retries = 3\n")
	for _, m := range []*machine{n.machine, s.machine} {
		before := s.awaitRisingCount(uuid)
		m.types("omen-agent renew")
		if after := s.awaitRisingCount(uuid); after.Count <= before.Count {
			s.t.Errorf("the renewal on %s reset the count from %d to %d", m.name, before.Count, after.Count)
		}
	}
}

// surviveOutage switches the node off until the verifier gives up. No command brings it back.
func (s *keylimeSite) surviveOutage(n node, uuid string) {
	n.powerOff()
	s.awaitKeylimeState(n, "given-up")
	s.expect(10, "omen status", "^node1 .* given-up", "omen-agent doctor")
	s.expect(10, "omen hosts --problems", "^node1 ")
	s.wantActive(n)

	n.powerOn()
	s.awaitRisingCount(uuid)
	n.expect(0, "omen-agent doctor --check keylime-agent-identity")
	s.awaitKeylimeState(n, "attested")
	s.awaitNoProblems()
}

// quarantineAndRecover violates the runtime policy, and follows the documented recovery.
func (s *keylimeSite) quarantineAndRecover(n node, uuid string) {
	n.violatePolicy()
	s.awaitKeylimeState(n, "failing")
	s.awaitHostState(n, "quarantined")
	s.expect(10, "omen status", "^node1 .* failing", "omen enable node1")
	s.expect(0, "omen host node1", `^Keylime +failing`)
	n.expect(3, "omen-agent report", "host-disabled")

	n.powerOff()
	n.powerOn()
	s.expect(0, "omen enable --yes node1")
	s.awaitRisingCount(uuid)
	s.awaitKeylimeState(n, "attested")
	s.wantActive(n)
	n.types("omen-agent renew")
	s.awaitNoProblems()
}

// clearWithApply deletes the agent from the verifier. It stays deleted until the operator names its host.
func (s *keylimeSite) clearWithApply(n node, uuid string) {
	s.types("keylime_tenant -c delete --uuid " + uuid)
	s.awaitKeylimeState(n, "deleted")
	s.expect(10, "omen apply --yes --wait 6s", "was deleted from the verifier", "omen apply node1")
	s.expect(0, "omen apply --yes --wait 2m node1", `^node1 +attested by Keylime`)
}

// reportUnknownMachine registers an agent whose TPM no host has.
func (s *keylimeSite) reportUnknownMachine() {
	unknown := s.addNode("node2")
	unknown.configureByHand(withoutMTLS)
	unknown.types("systemctl start keylime_agent.service")
	uuid := unknown.uuid()
	s.awaitOutput("omen status", "unknown machine .*"+uuid)
	s.expect(0, "bao read -format=json auth/tpm/keylime", uuid)
	s.expect(0, verifierAgents+uuid, `"code": 404`)

	unknown.powerOff()
	s.types("keylime_tenant -c regdelete --uuid " + uuid)
	s.awaitNoProblems()
}

// removeHost checks that omen remove deletes the agent from the verifier and the registrar.
func (s *keylimeSite) removeHost(n node, uuid string) {
	s.WriteFile("/root/fleet.toml", serverFleet)
	s.expect(0, "omen remove --yes "+n.name)
	s.awaitOutput(verifierAgents+uuid, `"code": 404`)
	s.awaitOutput(registrarAgents+uuid, `"code": 404`)
	s.awaitNoProblems()
}
