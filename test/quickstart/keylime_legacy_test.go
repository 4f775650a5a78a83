// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

// manualPKIScript creates a root, an intermediate, and one role that signs for servers and clients.
const manualPKIScript = `set -e
bao secrets enable -path=pki_root -max-lease-ttl=87600h pki
bao secrets enable -path=pki_int -max-lease-ttl=43800h pki
bao write pki_root/root/generate/internal common_name="Example Root" key_type=ec ttl=87600h
bao write -field=csr pki_int/intermediate/generate/internal common_name="Example Intermediate" key_type=ec >int.csr
bao write -field=certificate pki_root/root/sign-intermediate csr=@int.csr format=pem_bundle ttl=43800h >int.pem
bao write pki_int/intermediate/set-signed certificate=@int.pem
bao write pki_int/roles/keylime-services allowed_domains=example.test allow_subdomains=true key_type=ec max_ttl=24h
mkdir certs
openssl x509 -in int.pem -out certs/ca.crt
for name in verifier registrar agent; do
	bao write -field=certificate pki_int/issue/keylime-services common_name=$name.example.test format=pem_bundle >bundle.pem
	openssl x509 -in bundle.pem -out certs/$name.crt
	openssl pkey -in bundle.pem -out certs/$name.key
done`

// failingHostTable and unmanagedHostTable are host tables to append to the guide's fleet.toml.
const (
	failingHostTable = `
[host.node2]
address = "10.99.0.12"
agent   = ["node2.example.test"]
attest  = true
`
	unmanagedHostTable = `
[host.node3]
address = "10.99.0.13"
agent   = ["node3.example.test"]
`
)

// TestMigrateFromManualCertificates follows the migration guide for the deployment that
// testnet.Network.InstallLegacyDeployment creates. Its three Keylime agents were added with mTLS
// off. One passes attestation and one fails it, and both have the "attest" setting in fleet.toml.
// The third passes but lacks the setting.
func TestMigrateFromManualCertificates(t *testing.T) {
	e := newKeylimeEnv(t)
	e.startWithoutOmen("s/^enable_agent_mtls = .*/enable_agent_mtls = False/")
	passing := e.addNode("node1")
	failing := e.addNode("node2")
	unmanaged := e.addNode("node3")
	passingUUID := e.addAgentManually(passing, noMTLSConfig)
	failingUUID := e.addAgentManually(failing, noMTLSConfig)
	unmanagedUUID := e.addAgentManually(unmanaged, noMTLSConfig)
	e.installManualCertificates(passing, failing, unmanaged)
	failing.violatePolicy()
	failed := e.waitForViolation(failingUUID)
	before := e.waitForAttestations(passingUUID)

	e.recordAttestations(passingUUID)
	e.followGuide(passing, "Describe your hosts", "Start from certificates made by hand")
	e.waitForAttestations(passingUUID)
	// The limit allows for one poll at the default interval, plus the restarts.
	if gap := e.longestAttestationGap(); gap >= 2*time.Minute {
		t.Errorf("attestation paused for %s", gap)
	}
	passing.expect(0, "omen-agent verify")

	e.pollFaster()
	e.migrateWithoutAttest(unmanaged, unmanagedUUID)
	e.migrateFailingHost(failing, failingUUID, failed)
	e.wantPoliciesEnforced(passing, passingUUID, before)
}

// installManualCertificates issues certificates and edits Keylime's main configuration files in the
// same way as testnet.Network.InstallLegacyDeployment. The services keep running with their previous configuration.
func (e *keylimeEnv) installManualCertificates(nodes ...keylimeNode) {
	e.mustRun(manualPKIScript)
	e.mustRun("mkdir /etc/keylime/certs && cp certs/{ca,verifier,registrar}.* /etc/keylime/certs/")
	e.editMainFile(e.debianHost, "verifier.conf")
	e.editMainFile(e.debianHost, "registrar.conf")
	for _, n := range nodes {
		n.mustRun("mkdir /etc/keylime/certs && cp /etc/keylime/agent.conf /etc/keylime/keylime-agent.conf")
		e.mustRun("scp certs/{ca,agent}.* " + n.name + ":/etc/keylime/certs/")
		n.mustRun("chown keylime:tss /etc/keylime/certs/*")
		e.editMainFile(n.debianHost, "keylime-agent.conf")
	}
}

// migrateWithoutAttest migrates a host that lacks the "attest" setting. "omen plan" must warn
// beforehand, "omen status" must report the host afterwards, and the printed command must restore
// attestation.
func (e *keylimeEnv) migrateWithoutAttest(n keylimeNode, uuid string) {
	before := e.waitForAttestations(uuid) // the agent still uses plain HTTP here
	// Without this pin, "omen status" would keep a note about the host.
	n.WriteFile("/etc/systemd/system/keylime_agent.service.d/site-pins.conf", "[Service]\nEnvironment=KEYLIME_AGENT_IMA_ML_PATH="+imaList+"\n")
	n.mustRun("systemctl daemon-reload")
	e.mustRun("echo '" + unmanagedHostTable + "' >>fleet.toml")
	update := `keylime_tenant -c update --uuid ` + uuid + `.*`
	command := regexp.MustCompile(update).FindString(e.expect(10, "omen plan", update))
	e.expect(0, "omen apply --yes "+n.name)
	e.waitForOutput("omen status", n.name+`(.|\n)*keylime_tenant -c update`)
	e.expect(10, "omen hosts --problems", "^"+n.name+" ")

	e.mustRun(strings.Replace(command, "POLICY.json", "policy.json", 1))
	if after := e.waitForAttestations(uuid); after.TPMPolicy != before.TPMPolicy {
		e.t.Errorf("the command changed the TPM policy from %s to %s", before.TPMPolicy, after.TPMPolicy)
	}
	e.waitForKeylimeState(n, "attested")
	e.pollSlowly("omen status", func(output string, _ bool) bool { return !strings.Contains(output, n.name) })
}

// migrateFailingHost checks that the migration does not reset the verifier's record of a failing
// host. Adding the agent to the verifier again would reset its attestation count.
func (e *keylimeEnv) migrateFailingHost(n keylimeNode, uuid string, failed agentRecord) {
	e.mustRun("echo '" + failingHostTable + "' >>fleet.toml")
	e.expect(10, "omen plan", "keylime_tenant -c update .*"+uuid)
	e.expect(10, "omen apply --yes --wait 20s", n.name+" .*fail")
	e.waitForKeylimeState(n, "failing")
	e.expect(10, "omen status", n.name)
	if got := e.waitForViolation(uuid); got != failed {
		e.t.Errorf("the verifier's record changed from %+v to %+v", failed, got)
	}
}
