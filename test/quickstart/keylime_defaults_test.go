// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
)

// A fleet file without any safety option must confine the pull agent.
func TestDefaultsConfinePullAgent(t *testing.T) {
	e := newKeylimeEnv(t)
	n := e.addNode("node1")
	n.useKernelPathForIMAList()
	uuid := e.attestFreshHosts(n, pullFleet)

	const payloadUser = "cat /var/lib/keylime/payload-ran"
	e.mustRun("echo 'id >/var/lib/keylime/payload-ran' >autorun.sh && python3 -m zipfile -c payload.zip autorun.sh")
	e.sendPayload(n, uuid)
	n.expect(1, payloadUser)

	e.runPage(n, page{path: "docs/reference/keylime.md#turn-on-payload-scripts"})
	e.sendPayload(n, uuid)
	n.expect(0, payloadUser, `uid=\d+\(keylime\)`)

	n.mustRun("systemd-tmpfiles --create keylime.conf") // upstream's rules give /etc/keylime to the user keylime
	n.mustRun(`runuser -u keylime -- sh -ec 'cd /etc/keylime/agent.conf.d; chmod u+w .; printf "[agent]\nrun_as = \"\"\n" >70-user.conf'`)
	previous := n.mainPID(debian.KeylimeAgentService)
	n.mustRun("omen-agent renew") // returns once the Keylime agent listens, which follows the change of its user
	pid := n.mainPID(debian.KeylimeAgentService)
	if pid == previous {
		t.Fatal("the Keylime agent has not restarted")
	}
	n.expect(0, "ps -o user= -p "+pid, "^keylime")
}

// sendPayload sends payload.zip to a restarted pull agent, and waits until that has finished with it.
func (e *keylimeEnv) sendPayload(n keylimeNode, uuid string) {
	e.t.Helper()
	n.mustRun("rm -rf /var/lib/keylime/secure/unzipped && systemctl restart keylime_agent")
	n.waitForSuccess("ss -Hltn | grep -q :9002")
	e.mustRun("KEYLIME_TENANT_REQUIRE_EK_CERT=False keylime_tenant -c update -t " + hostAddress(n.name) + " --runtime-policy-name base -f payload.zip --uuid " + uuid)
	n.waitForOutput("journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID keylime_agent)", "Successfully executed encrypted payload")
	n.mustRun("test -e /var/lib/keylime/secure/unzipped/decrypted_payload")
}
