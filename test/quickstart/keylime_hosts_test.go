// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"context"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

// TestKeylimeHostGuides follows the guides for the life of a Keylime host and for keylime_tenant.
func TestKeylimeHostGuides(t *testing.T) {
	e := newKeylimeEnv(t)
	n := e.addNode("node1")
	oldUUID := e.attestFreshHosts(n, pullFleet)
	added := e.addNode("node2")

	e.runPage(n, page{path: "docs/hosts.md#add-a-keylime-host-without-ssh"}, added.debianHost)
	e.runPage(n, page{path: "docs/hosts.md#replace-a-keylime-hosts-tpm", events: map[string]func(*pageRun){
		"keylimeHostHasNewTPM": func(*pageRun) {
			n.replaceMotherboard()
			e.mustRun("omen replace-tpm --yes node1 " + n.mustRun("omen-agent identity | grep -Eo 'sha256-[0-9a-f]{64}' | sed -n 1p"))
		},
	}})
	uuid := n.uuid()
	e.waitUntilDeleted(oldUUID)
	e.waitForAttestations(uuid)

	e.runPage(n, page{path: "docs/hosts.md#reinstall-a-keylime-host", events: map[string]func(*pageRun){
		"reinstall": func(*pageRun) {
			n.reinstall()
			e.waitForKeylimeState(n, "given-up")
		},
	}})
	e.waitForAttestations(uuid)

	e.mustRun("omen remove --yes node2 --revoke")
	e.waitUntilDeleted(added.uuid())
	added.powerOff()
	e.mustRun(`sed -i '/^\[host.node2\]/,$d' fleet.toml`)
	e.waitForNoProblems()
	e.renameWhileAttested(uuid)

	workstation := e.addNodeWithoutOmen("node3").forTest(t)
	workstation.name = "admin"
	e.runPage(n, page{path: "docs/keylime.md#run-keylime_tenant"})
	e.runPage(n, page{path: "docs/reference/keylime.md#run-keylime_tenant-on-a-workstation"}, workstation)
	workstation.expect(0, "keylime_tenant -c cvlist", uuid)
	const curlCommand = "cd /etc/keylime/certs && curl --silent --cacert ca.crt --cert tenant.crt --key tenant.key "
	workstation.expect(0, curlCommand+"https://"+hostAddress(n.name)+":9002/version", `"code": ?200`)
	workstation.expect(0, "stat -L -c '%U %a' /etc/keylime/certs/tenant.key", "^keylime 600$")
	e.expect(0, "bao read -format=json auth/tpm/keylime", `"by": "bao"`)

	n.violatePolicy()
	e.waitForViolation(uuid)
}

// replaceMotherboard reboots the node with a TPM that no other host of the test has.
func (n keylimeNode) replaceMotherboard() {
	n.t.Helper()
	n.powerOff()
	n.replaceTPM(tpmsim.DeviceState(n.t, hostNumbers["web7"]))
	n.resetMeasurements()

	// The Keylime agent waits for a renewal that OpenBao refuses, which takes longer than Boot allows.
	must.OK(n.t, n.StartBoot())
	wait.ForSuccess(n.t, time.Minute, func(context.Context) error { return n.FindLeader() })
	n.waitForOutput("systemctl is-system-running", "^(running|degraded)$")
}

// reinstall deletes everything that Omen and the Keylime agent have stored on the node, and reboots it.
func (n keylimeNode) reinstall() {
	n.t.Helper()
	n.mustRun("systemctl disable --now keylime_agent.service && dpkg --purge omen-agent")
	n.mustRun("rm -rf /var/lib/omen-agent /var/lib/keylime/{*.json,*.pem} /etc/ssl/omen /etc/keylime/{certs,agent.conf.d/50-omen*} /etc/omen-agent")
	n.powerOff()
	n.useResourceManager()
	n.powerOn()
}

// waitUntilDeleted waits until neither the verifier nor the registrar knows the agent.
func (e *keylimeEnv) waitUntilDeleted(uuid string) {
	e.t.Helper()
	e.waitForOutput(verifierAgentCommand+uuid, `"code": 404`)
	e.waitForOutput(registrarAgentCommand+uuid, `"code": 404`)
}

// renameWhileAttested renames node1, and checks that its agent is not added to the verifier again.
func (e *keylimeEnv) renameWhileAttested(uuid string) {
	e.t.Helper()
	before := e.waitForAttestations(uuid)
	renamed := strings.NewReplacer("[host.node1]", "[host.node9]\nwas = \"node1\"", "node1.example.test", "node9.example.test")
	e.WriteFile("/root/fleet.toml", renamed.Replace(e.mustRun("cat fleet.toml"))+"\n")
	e.expect(0, "omen apply --yes --wait 3m", `^node9 +attested by Keylime \(policy "base"\)`)
	if after := e.waitForAttestations(uuid); after.Count <= before.Count {
		e.t.Errorf("the rename reset the count from %d to %d", before.Count, after.Count)
	}
}
