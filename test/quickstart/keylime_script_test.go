// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestMigrateFromScriptWithoutMTLS starts from services that were not restarted after their files were
// edited for mTLS.
func TestMigrateFromScriptWithoutMTLS(t *testing.T) {
	s := newScriptSite(t)
	s.configureWithoutOmen("s/^enable_agent_mtls = .*/enable_agent_mtls = False/")
	s.startAttestation(noMTLSConfig)
	s.editServerFiles()
	s.migrate()
	// The edited files are invalid, which the guide tells the reader to check before a rollback.
	s.mustRun("cd /etc/keylime && for name in verifier registrar; do cp $name.conf.backup-* $name.conf; done")
	s.rollBackAndFinish()
}

// TestMigrateFromScriptWithMTLS starts from services that use the script's certificates.
func TestMigrateFromScriptWithMTLS(t *testing.T) {
	s := newScriptSite(t)
	s.configureWithoutOmen("")
	s.editServerFiles()
	s.mustRun(repairForMTLSScript)
	s.startAttestation(s.node.mustRun(`sed -n 's/ *# Changed from.*//p' /etc/keylime/keylime-agent.conf`))
	s.migrate()
	s.rollBackAndFinish()
}

func (s *scriptSite) migrate() {
	s.recordAttestations(testnet.AgentUUID)
	s.mustRun("sed -i s/BAO_SKIP_VERIFY=true// .profile") // each command of a page reads this file again
	s.follow("1. Set up OpenBao", "2. Install Keylime's units")
	units := must.Get(mdtest.ReadPage(filepath.Join(s.tools.Module, "docs/install.md#the-servers-units")))(s.t)
	s.mustRun("set -e\n" + mdtest.ParseBlocks(string(units))[0].Text)
	s.mustRun("echo 'export BAO_CACERT=/opt/openbao/tls/tls.crt' >>.profile") // for later shells
	s.wantEnrolmentToFail()
	s.follow(checkSection)
	s.waitForAttestations(testnet.AgentUUID)
	for _, h := range s.hosts() {
		h.expect(0, "sha256sum --check certs.sha256")
	}
	s.follow("4. Switch to Omen")
	s.waitForAttestations(testnet.AgentUUID)
	if gap := s.longestAttestationGap(); gap >= 4*time.Minute {
		s.t.Errorf("attestation paused for %s", gap)
	}
	s.t.Log(s.node.mustRun("journalctl --unit=keylime_agent --grep=activated"), "\nattested at:", s.mustRun(`uniq attestations | tail | xargs -I{} date +%T -d @{}`))
	s.wantMigrated()
}

const (
	scriptGuide  = "docs/reference/migrate-script.md#migrate-from-a-renewal-script-with-a-token"
	checkSection = "3. Enrol the hosts and check"
)

// wantEnrolmentToFail runs the guide's check while the server has no TPM, and the node's host key is unknown.
// Keylime must keep attesting, and the rollback must find nothing to undo.
func (s *scriptSite) wantEnrolmentToFail() {
	s.t.Helper()
	blocks := mdtest.ParseBlocks(string(must.Get(mdtest.ReadPage(filepath.Join(s.tools.Module, scriptGuide)))(s.t)))
	blocks = slices.DeleteFunc(blocks, func(b mdtest.Block) bool { return b.Section != checkSection })
	addresses := strings.NewReplacer("192.0.2.10", hostAddress(s.name), "192.0.2.11", hostAddress(s.node.name))
	s.WriteFile("/root/fleet.toml", addresses.Replace(blocks[0].Text))
	check := must.Get(mdtest.ParseExchanges(blocks[1].Text))(s.t)[0].Command

	const agentConfig = "/etc/omen-agent/agent.toml" // names the software TPM
	s.mustRun("mv " + agentConfig + " .ssh/known_hosts .")
	s.expect(0, "! "+check+" --yes", `no\s+TPM\s+found`, `Host\s+key\s+verification\s+failed`)
	s.expect(2, "omen-agent uninstall", "not installed")
	s.mustRun("mv agent.toml " + agentConfig + " && mv known_hosts .ssh/")
	s.waitForAttestations(testnet.AgentUUID)
}

func (s *scriptSite) rollBackAndFinish() {
	s.follow("Roll back")
	s.waitForAttestations(testnet.AgentUUID)
	for _, h := range s.hosts() {
		h.expect(0, "sha256sum --check certs.sha256 && systemctl is-active renew-keylime-certs.timer")
	}

	s.applyCommand = "omen apply bao node1"
	s.follow("4. Switch to Omen", "5. Retire the script and its token")
	s.expect(0, verifierAgentCommand+testnet.AgentUUID, "omen_keys")
	s.expect(2, "bao write auth/token/lookup token="+s.token, "bad token")
	s.expect(2, "bao read pki_int/roles/keylime-services", "No value found")
	for _, h := range s.hosts() {
		h.expect(1, "grep -rlF "+s.token+" /etc /usr/local /var/lib/omen-agent")
	}
	s.mustRun("bao write pki_int/revoke certificate=@/var/lib/omen-agent/keylime/gen-000000/verifier.crt && bao read pki_int/crl/rotate")
	s.mustRun("omen renew bao node1")
	s.wantMigrated()
	s.repairReinstalledAgent()

	s.node.powerOff()
	must.OK(s.t, s.PowerOff())
	must.OK(s.t, s.tpm.Reboot())
	s.boot()
	s.node.powerOn()
	s.waitForSuccess("bao operator unseal " + s.unsealKey)
	s.wantMigrated()
}

// repairReinstalledAgent takes the site's addresses from the Keylime agent, as its "make install" does.
func (s *scriptSite) repairReinstalledAgent() {
	const mainPID = "systemctl show --property=MainPID --value keylime_agent.service"
	healthy := s.node.mustRun(mainPID)
	s.mustRun("omen apply --yes node1")
	if now := s.node.mustRun(mainPID); now != healthy {
		s.t.Errorf("apply has restarted a healthy Keylime agent: process %s is now %s", healthy, now)
	}
	s.node.mustRun(`sed -Ei '/^(ip|contact_ip|registrar_ip) *=/d' /etc/keylime/agent.conf.d/20-site.conf && systemctl restart keylime_agent.service`)
	s.mustRun("omen apply --yes node1 --wait 5m")
	s.wantMigrated()
}

// wantMigrated checks that the node is attested under its old UUID, with the site's names and CA.
func (s *scriptSite) wantMigrated() {
	s.t.Helper()
	s.waitForAttestations(testnet.AgentUUID)
	s.waitForNoProblems()
	s.expect(0, "omen host node1", "attested.*"+testnet.AgentUUID)
	for name, address := range map[string]string{"verifier": "bao:8881", "registrar": "bao:8891", "agent": "node1:9002"} {
		s.expect(0, "openssl s_client -connect "+address+" </dev/null 2>/dev/null | openssl x509 -noout -subject -issuer", name+"."+scriptSiteDomain, "Book of Omens")
	}
	for _, h := range s.hosts() {
		h.expect(0, "omen-agent verify && systemctl show --property=ProtectSystem omen-agent.service", "ProtectSystem=yes")
	}
}

func (s *scriptSite) follow(sections ...string) {
	s.t.Helper()
	s.runPage(s.node, page{
		path: scriptGuide, sections: sections,
		values: map[string]string{
			"keylime.example.test": scriptSiteDomain, "UNSEAL_KEY": s.unsealKey, "SCRIPT_TOKEN": s.token, "UUID": testnet.AgentUUID,
			"omen apply": s.applyCommand,
		},
		events: map[string]func(*pageRun){"start-by-hand": func(*pageRun) { s.startServersByHand() }},
	})
}
