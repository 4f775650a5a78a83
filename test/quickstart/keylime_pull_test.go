// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import "testing"

const pullFleet = serverFleet + `
[host.node1]
address       = "10.99.0.11"
agent         = ["node1.example.test"]
attest        = "base"
`

// TestPullAgentIsAttested starts with two fresh hosts that have Keylime installed, and checks that
// the agent gets attested. It then tests renewals, an outage, a quarantine and the removal of the
// host.
func TestPullAgentIsAttested(t *testing.T) {
	e := newKeylimeEnv(t)
	n := e.addNode("node1")
	uuid := e.attestFreshHosts(n, pullFleet)
	e.renewBothHosts(n, uuid)
	e.checkOutageRecovery(n, uuid)
	e.quarantineAndRecover(n, uuid)
	e.restoreDeletedAgent(n, uuid)
	e.restoreDeletedRegistration(uuid)
	e.checkUnknownMachineReported()
	e.removeHost(n, uuid)
}

// attestFreshHosts runs "omen init" and "omen apply", stores the runtime policy, and returns the
// UUID of the attested agent. The policy comes last because storing it needs the tenant's
// certificate.
func (e *keylimeEnv) attestFreshHosts(n keylimeNode, fleet string) (uuid string) {
	e.pollFaster()
	e.mustRun("omen init --yes --virtual-roots vendor.pem")
	e.WriteFile("/root/fleet.toml", fleet)
	e.expect(10, "omen apply --yes --wait 30s", `node1 .* the verifier has no runtime policy "base"`,
		"omen runtime-policy create base SOURCE")
	e.expect(0, verifierAgentCommand, `"uuids": \[\]`)

	e.mustRun("keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy policy.json")
	uuid = n.uuid()
	e.waitForAttestations(uuid)
	e.waitForKeylimeState(n, "attested")
	e.expect(0, "omen apply --yes --wait 1m", `^node1 +attested by Keylime \(policy "base"\)`)
	e.expect(0, "omen plan", "nothing to do")
	e.expect(0, "omen hosts", `KEYLIME\s+PROGRAMS$`, `^node1 .* attested\s+[a-z ]+$`)
	e.expect(0, "omen host node1", `^Keylime +attested`)
	e.waitForNoProblems()
	e.expect(0, "omen-agent verify")
	n.expect(0, "omen-agent verify")
	return uuid
}

// renewBothHosts renews the certificates of the node and the server. It checks that attestation
// continues and that the agent is not added to the verifier again.
//
// It also prepares for checkOutageRecovery by shortening the verifier's retry period from 62 to 14
// seconds. That setting takes effect when the renewal restarts the verifier.
func (e *keylimeEnv) renewBothHosts(n keylimeNode, uuid string) {
	e.WriteFile("/etc/keylime/verifier.conf.d/10-retries.conf", "[verifier]\nmax_retries = 3\n")
	for _, h := range []*debianHost{n.debianHost, e.debianHost} {
		before := e.waitForAttestations(uuid)
		h.mustRun("omen-agent renew")
		if after := e.waitForAttestations(uuid); after.Count <= before.Count {
			e.t.Errorf("the renewal on %s reset the count from %d to %d", h.name, before.Count, after.Count)
		}
	}
}

// checkOutageRecovery powers the node off until the verifier gives up on it. It checks that attestation
// resumes after the next boot without any operator command.
func (e *keylimeEnv) checkOutageRecovery(n keylimeNode, uuid string) {
	n.powerOff()
	e.waitForKeylimeState(n, "given-up")
	e.expect(10, "omen status", "^node1 .* given-up", "omen-agent doctor")
	e.expect(10, "omen hosts --problems", "^node1 ")
	e.wantNotQuarantined(n)

	n.powerOn()
	e.waitForAttestations(uuid)
	n.expect(0, "omen-agent doctor --check keylime-agent-identity")
	e.waitForKeylimeState(n, "attested")
	e.waitForNoProblems()
}

// quarantineAndRecover violates the runtime policy, and follows the documented recovery.
func (e *keylimeEnv) quarantineAndRecover(n keylimeNode, uuid string) {
	n.violatePolicy()
	e.waitForKeylimeState(n, "failing")
	e.waitForHostState(n, "quarantined")
	e.expect(10, "omen status", "^node1 .* failing", "omen enable node1")
	e.expect(0, "omen host node1", `^Keylime +failing`)
	e.expect(10, `eval "$(omen host node1 | grep -o -m1 'omen runtime-policy check .*')"`, `^unlisted +"/`)
	n.expect(3, "omen-agent report", "host-disabled")

	n.powerOff()
	n.powerOn()
	e.expect(0, "omen enable --yes node1")
	e.waitForAttestations(uuid)
	e.waitForKeylimeState(n, "attested")
	e.wantNotQuarantined(n)
	n.mustRun("omen-agent renew")
	e.waitForNoProblems()
}

// restoreDeletedAgent deletes the agent from the verifier. It checks that "omen apply" adds the
// agent again.
func (e *keylimeEnv) restoreDeletedAgent(n keylimeNode, uuid string) {
	e.mustRun("keylime_tenant -c delete --uuid " + uuid)
	e.waitForKeylimeState(n, "deleted")
	e.expect(10, "omen status", "was deleted from the verifier")
	e.expect(0, "omen apply --yes --wait 2m", `^node1 +attested by Keylime`)
}

// restoreDeletedRegistration checks that "omen apply" makes the agent register again.
func (e *keylimeEnv) restoreDeletedRegistration(uuid string) {
	e.mustRun("keylime_tenant -c regdelete --uuid " + uuid)
	e.waitForOutput("omen status", "registration was deleted")
	e.expect(0, "omen apply --yes --wait 2m", `^node1 +attested by Keylime`)
}

// checkUnknownMachineReported registers an agent whose TPM belongs to no enrolled host, and checks that
// "omen status" reports it.
func (e *keylimeEnv) checkUnknownMachineReported() {
	unknown := e.addNode("node2")
	unknown.configureManually(noMTLSConfig)
	unknown.mustRun("systemctl start keylime_agent.service")
	uuid := unknown.uuid()
	e.waitForOutput("omen status", "unknown machine .*"+uuid)
	e.expect(0, "bao read -format=json auth/tpm/keylime", uuid)
	e.expect(0, verifierAgentCommand+uuid, `"code": 404`)

	unknown.powerOff()
	e.mustRun("keylime_tenant -c regdelete --uuid " + uuid)
	e.waitForNoProblems()
}

// removeHost checks that "omen remove" deletes the agent from the verifier and the registrar.
func (e *keylimeEnv) removeHost(n keylimeNode, uuid string) {
	e.WriteFile("/root/fleet.toml", serverFleet)
	e.expect(0, "omen remove --yes "+n.name)
	e.waitUntilDeleted(uuid)
	e.waitForNoProblems()
}
