// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"testing"
	"time"
)

// TestMigrateFromGeneratedCA follows the migration guide for a deployment with Keylime's own CA,
// mTLS on, and a self-signed agent certificate. It then undoes the migration.
func TestMigrateFromGeneratedCA(t *testing.T) {
	e := newKeylimeEnv(t)
	e.startWithoutOmen("")
	n := e.addNode("node1")
	e.mustRun("ssh node1 install -d /var/lib/keylime/cv_ca && scp /var/lib/keylime/cv_ca/cacert.crt node1:/var/lib/keylime/cv_ca/")
	n.mustRun("chown -R keylime /var/lib/keylime/cv_ca")
	uuid := e.addAgentManually(n, "")
	n.mustRun(`cd /var/lib/keylime && [ "$(openssl x509 -in server-cert.crt -noout -subject_hash -issuer_hash | uniq | wc -l)" = 1 ]`)
	before := e.waitForAttestations(uuid)
	e.expect(0, "keylime_tenant -c listruntimepolicy", uuid)

	e.recordAttestations(uuid)
	e.followGuide(n, "Describe your hosts", "Choose the value of attest")
	e.runPage(n, page{
		path: "docs/migrate.md#migrate-an-existing-keylime-deployment", sections: []string{"Allow omen-agent in your runtime policies"},
		values: map[string]string{"POLICY": uuid},
	})
	e.waitForAttestations(uuid)
	n.measureInstalled("/usr/bin/omen-agent")
	e.followGuide(n, "Start from Keylime's generated CA", "Check the result")
	e.waitForAttestations(uuid)
	if gap := e.longestAttestationGap(); gap >= time.Minute {
		t.Errorf("attestation paused for %s", gap)
	}
	n.expect(0, "omen-agent verify")
	e.wantPoliciesEnforced(n, uuid, before)
	e.undoMigration(n, uuid)
}

// undoMigration repairs the failing node, and follows the guide back to Keylime's own certificates.
// The verifier must then still enforce the runtime policy.
func (e *keylimeEnv) undoMigration(n keylimeNode, uuid string) {
	e.t.Helper()
	n.powerOff()
	n.powerOn()
	e.mustRun("omen enable --yes " + n.name)
	e.waitForKeylimeState(n, "attested")
	e.expect(0, "omen host "+n.name, `\(policy "omen-kept-`)

	e.followGuide(n, "Undo the migration")
	e.expect(0, "omen remove --yes "+n.name)
	e.waitForAttestations(uuid)
	n.violatePolicy()
	e.waitForViolation(uuid)
}

// startWithoutOmen configures and starts Keylime as an administrator would without Omen.
func (e *keylimeEnv) startWithoutOmen(edit string) {
	e.t.Helper()
	e.configureWithoutOmen(edit)
	e.startKeylime()
}

// tpmPolicy is a Keylime TPM policy that requires PCR 15 to stay zero.
const tpmPolicy = `{"15": ["0000000000000000000000000000000000000000000000000000000000000000"]}`

// addAgentManually starts the node's agent and adds it to the verifier with an inline runtime policy and
// a TPM policy. It returns the agent's UUID.
func (e *keylimeEnv) addAgentManually(n keylimeNode, settings string) (uuid string) {
	e.t.Helper()
	n.configureManually(settings)
	n.mustRun("systemctl enable --now keylime_agent.service")
	uuid = n.uuid()
	e.mustRun("keylime_tenant -c add -t " + hostAddress(n.name) + " --uuid " + uuid + " --runtime-policy policy.json --tpm_policy '" + tpmPolicy + "'")
	e.waitForAttestations(uuid)
	return uuid
}

// wantPoliciesEnforced checks that the agent still has its previous TPM policy, and that the
// verifier detects a violation of its runtime policy.
func (e *keylimeEnv) wantPoliciesEnforced(n keylimeNode, uuid string, before agentRecord) {
	e.t.Helper()
	n.violatePolicy()
	if after := e.waitForViolation(uuid); after.TPMPolicy != before.TPMPolicy {
		e.t.Errorf("the TPM policy changed from %s to %s", before.TPMPolicy, after.TPMPolicy)
	}
	e.waitForKeylimeState(n, "failing")
}

// followGuide runs the given sections of the migration guide.
func (e *keylimeEnv) followGuide(n keylimeNode, sections ...string) {
	e.t.Helper()
	e.runPage(n, page{path: "docs/migrate.md#migrate-an-existing-keylime-deployment", sections: sections})
}
