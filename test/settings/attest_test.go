// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"fmt"
	"os"
	"strings"

	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// newStockHost returns a host whose Keylime components have their stock configuration.
func (f *fixture) newStockHost(components ...string) *host {
	f.Helper()
	h := f.newKeylimeHost(components...)
	h.run(0, fmt.Sprintf("sed -i s/%s/127.0.0.1/ /etc/keylime/*.conf && sed -i '/^probe/d' %s", h.IP, testnet.AgentConfig))
	return h
}

// newKeylimeServer returns a host with Keylime's verifier, registrar and tenant in their stock
// configuration. It also returns the host's table for fleet.toml.
func (f *fixture) newKeylimeServer() (*host, string) {
	f.Helper()
	for _, setting := range []string{"ip_forward", "conf/all/proxy_arp"} { // enable routing inside the private test network
		must.OK(f.T, os.WriteFile("/proc/sys/net/ipv4/"+setting, []byte("1"), 0o644))
	}
	h := f.newStockHost("verifier", "registrar", "tenant")
	return h, fmt.Sprintf("[host.%s]\naddress = %q\nverifier = %[3]q\nregistrar = %[3]q\ntenant = %[3]q\n", h.Name, h.IP, h.FQDN())
}

// agentFleetWith is like [level.fleetWith], for a host that runs a Keylime pull agent instead of
// nginx.
func (l level) agentFleetWith(h *host, key, value, overridden string) string {
	return strings.Replace(l.fleetWith(h, key, value, overridden), "nginx = ", fmt.Sprintf("address = %q\nagent = ", h.IP), 1)
}

// wantListening checks that h accepts connections on the given ports from another host.
func (h *host) wantListening(from *host, ports ...int) {
	h.f.Helper()
	for _, port := range ports {
		from.run(0, fmt.Sprintf("bash -c ': </dev/tcp/%s/%d'", h.IP, port))
	}
}

func (h *host) dropIns(component string) string {
	h.f.Helper()
	return h.run(0, "cat /etc/keylime/"+component+".conf.d/*")
}

// testAttest checks that a single "omen apply" connects a Keylime agent to a Keylime server, both
// with stock configuration. Package attestation tests the steps that need a real agent.
func testAttest(f *fixture, lvl level) {
	f.initialize("--keylime")
	agent := f.newStockHost("agent") // created first so that its name sorts before the server's
	server, table := f.newKeylimeServer()
	f.apply(lvl.agentFleetWith(agent, "attest", "true", "false") + table)
	server.wantListening(agent, 8881, 8890, 8891)
	agent.wantListening(server, 9002)
	for _, line := range []string{`uuid = "hash_ek"`, `registrar_ip = "` + server.IP + `"`, `contact_ip = "` + agent.IP + `"`} {
		f.wantContains(agent.dropIns("agent"), line)
	}

	f.wantContains(f.apply(lvl.agentFleetWith(agent, "attest", "false", "true")+table), `is not in the fleet file. To remove it, run "omen apply --prune"`)
	agent.run(0, "omen-agent renew")
	agent.wantListening(server, 9002)
}

func testAgentVersion(f *fixture, lvl level) {
	const registrar = "registrar = \"registrar." + testnet.Domain + "\"\n"
	f.initialize("--keylime")
	h := f.newKeylimeHost("agent", "registrar")
	h.run(0, "sed -i /^agent_version/d "+testnet.AgentConfig)
	f.writeFleet(fmt.Sprintf("[host.%s]\naddress = %q\nagent = %q\n", h.Name, h.IP, h.FQDN()) + registrar)
	f.wantContains(f.runAsOperator(exitOther, "omen apply --yes"), `agent_version = "0.2.9", for this host in fleet.toml`)

	f.apply(lvl.agentFleetWith(h, "agent_version", `"0.2.9"`, `"0.2.10"`) + registrar)
	f.wantContains(h.run(0, "cat "+testnet.AgentConfig), `agent_version = "0.2.9"`)
	h.keylimeCertificate("agent")
}

// testPushAgent checks that a push agent's host joins over SSH, and reports its roots to "omen ca
// replace".
func testPushAgent(f *fixture) {
	const service = `[[certificate]]
profile = "keylime-push-agent"
[certificate.service]
start = ["/usr/bin/sleep", "infinity"]
pid_file = "/run/omen-agent/push.pid"
`
	f.initialize("--keylime")
	server, table := f.newKeylimeServer()
	h := f.newStockHost("agent")
	must.OK(f.T, h.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, "[tpm]\ndevice = %q\n%s", h.TPM.Device(), service), 0o644))
	f.wantContains(f.runAsOperator(0, "omen join-command keylime-push-agent"), " keylime-push-agent")

	f.wantContains(f.apply(table+fmt.Sprintf("[host.%s]\npush_agent = true\nattest = \"base\"\n", h.Name)), "root trusted, expires")
	f.wantContains(server.dropIns("verifier"), "mode = push")
	f.wantContains(h.dropIns("agent"), `verifier_url = "https://`+server.IP+`:8881"`)
	f.wantContains(h.dropIns("agent"), `uuid = "hash_ek"`)
	f.wantContains(f.runAsOperator(0, "omen import -f -"), "push_agent = true")

	f.wantContains(f.runAsOperator(exitWaiting, "omen ca replace --yes"), "0 of 2 hosts")
	server.run(0, "omen-agent renew")
	f.wantContains(f.runAsOperator(exitWaiting, "omen ca replace --yes"), "1 of 2 hosts")
	h.run(0, "omen-agent renew")
	f.wantContains(f.runAsOperator(exitWaiting, "omen ca replace --yes"), "start issuing certificates from")
}

// testRequireAttestation checks that the limit reaches the auth method. Package quickstart tests
// restrictions, which need a real agent.
func testRequireAttestation(f *fixture, lvl level) {
	f.initialize("--keylime")
	agent := f.newStockHost("agent")
	_, table := f.newKeylimeServer()
	f.apply(lvl.agentFleetWith(agent, "require_attestation", `"3h"`, "false") + "attest = true\n" + table)
	f.wantContains(f.runAsOperator(0, "bao read -format=json auth/tpm/keylime"), `"limit": 10800`)
}

// testAttestPrograms checks that one "omen apply" gives a new host its hooks, and that the next one removes
// them. The virtual machines test the check itself, which needs IMA.
func testAttestPrograms(f *fixture, lvl level) {
	f.initialize("--keylime")
	agent := f.newStockHost("agent")
	_, table := f.newKeylimeServer()
	f.apply(lvl.agentFleetWith(agent, "attest_programs", "true", "false") + "attest = true\n" + table)
	f.wantContains(agent.run(0, "cat "+programfiles.AptHookFile), "allow-packages")

	f.apply(lvl.agentFleetWith(agent, "attest", "true", "false") + table)
	agent.run(0, "test ! -e "+programfiles.AptHookFile)
}
