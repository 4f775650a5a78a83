// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
)

const pushFleet = serverFleet + `
[host.node1]
address    = "10.99.0.11"
push_agent = true
attest     = "base"
`

// TestPushAgentIsAttested starts with two fresh hosts and checks that the agent gets attested in
// push mode. It then tests a stopped agent, a start without the registrar, a quarantine and a CA
// rotation.
func TestPushAgentIsAttested(t *testing.T) {
	e := newKeylimeEnv(t)
	n := e.addNode("node1")
	uuid := e.attestFreshHosts(n, pushFleet)
	n.shortenPushRetries()
	e.stopPushAgent(n)
	e.startWithoutRegistrar(n, uuid)
	e.quarantineAndRecover(n, uuid)
	e.addPushAgentManually(n, uuid)
	e.replaceCAsWhileAttested(n, uuid)
}

// addPushAgentManually overwrites the record that Omen created in the verifier, and checks that
// Omen still matches the agent to its host, and that "omen apply" restores the record.
func (e *keylimeEnv) addPushAgentManually(n keylimeNode, uuid string) {
	e.mustRun("KEYLIME_TENANT_REQUIRE_EK_CERT=False keylime_tenant -c update --push-model --runtime-policy-name base --uuid " + uuid)
	e.waitForAttestations(uuid)
	e.waitForOutput("omen host "+n.name, "policy of unknown name., agent "+uuid)
	e.expect(0, "omen apply --yes --wait 3m", `^node1 +attested by Keylime \(policy "base"\)`)
}

// shortenPushRetries shortens the delay after a failed start (120 seconds by default) and after a
// failed attestation (60 seconds by default). Even shorter delays would exceed the verifier's rate
// limit for new sessions.
func (n keylimeNode) shortenPushRetries() {
	n.WriteFile("/etc/keylime/agent.conf.d/10-retries.conf", "[agent]\nattestation_interval_seconds = 20\n")
	n.WriteFile("/etc/systemd/system/"+debian.KeylimePushAgentService+".d/retries.conf", "[Service]\nRestartSec=10s\n")
	n.mustRun("systemctl daemon-reload")
}

// stopPushAgent checks that a silent agent is reported, and that its host is not quarantined.
func (e *keylimeEnv) stopPushAgent(n keylimeNode) {
	n.mustRun("systemctl stop " + debian.KeylimePushAgentService)
	e.waitForKeylimeState(n, "timed-out")
	e.expect(10, "omen status", "^node1 .* timed-out")
	e.expect(10, "omen hosts --problems", "^node1 ")
	e.wantNotQuarantined(n)
}

// startWithoutRegistrar checks that a push agent that failed to start while the registrar was down
// recovers once the registrar is back.
func (e *keylimeEnv) startWithoutRegistrar(n keylimeNode, uuid string) {
	e.mustRun("systemctl stop keylime_registrar.service")
	n.expect(1, "systemctl start "+debian.KeylimePushAgentService)
	n.expect(0, "journalctl -n 10 -u "+debian.KeylimePushAgentService, "the registrar of Keylime's push agent does not answer")
	e.mustRun("systemctl start keylime_registrar.service")
	e.waitForAttestations(uuid)
	e.waitForKeylimeState(n, "attested")
	e.waitForNoProblems()
}

// replaceCAsWhileAttested runs all stages of "omen ca replace". An operator would wait for a day
// between stages. The test renews on both hosts and revokes the old certificates instead.
func (e *keylimeEnv) replaceCAsWhileAttested(n keylimeNode, uuid string) {
	oldRoot := e.mustRun("omen ca --pem")
	renew := func() {
		for _, h := range []*debianHost{e.debianHost, n.debianHost} {
			h.mustRun("omen-agent renew && omen-agent report")
			e.waitForAttestations(uuid)
		}
	}
	e.expect(10, "omen ca replace --yes")
	renew()
	e.mustRun(`for mount in pki_int pki_keylime_clients; do bao list -format=yaml $mount/certs | tr -d '"' | cut -c3- >$mount.serials; done`)
	e.expect(10, "omen ca replace --yes", "The new CAs are issuing")
	renew()
	// The listed serial numbers include those of the CAs themselves, which cannot be revoked in
	// this way.
	e.mustRun("for mount in pki_int pki_keylime_clients; do for serial in $(cat $mount.serials); do bao write $mount/revoke serial_number=$serial; done; done; true")
	e.expect(0, "omen ca replace --yes", "The CAs are replaced")
	renew()

	if strings.Contains(e.mustRun("omen ca --pem"), oldRoot) {
		e.t.Error("the old root is still in use")
	}
	e.waitForKeylimeState(n, "attested")
	e.wantNotQuarantined(n)
	n.expect(0, "omen-agent verify")
}
