// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"fmt"
	"regexp"
	"runtime"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

const separateSiteGuide = "docs/keylime.md#set-up-keylime-with-omen"

// A separateSite has the layout of the Keylime guide. The embedded site is the host "bao", which runs OpenBao and
// the operator's commands, but no part of Keylime.
type separateSite struct {
	*containerSite
	servers   *keylimeEnv // the host "keylime", with the verifier, the registrar and the tenant
	image     string      // the stand-in for the servers' images
	rootToken string
}

// newSeparateSite boots "bao", "keylime" and "node1", and starts OpenBao with omen-setup. No machine has Keylime yet.
func newSeparateSite(t *testing.T) *separateSite {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools := must.Get(testnet.FindTools())(t)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	bao := newHostFromImage(t, tools, "debian-containers.tar", "bao", openbaoPackage(t)+":/root/openbao_2.7.4_linux_amd64.deb")
	bao.writePrivateFile("/root/.ssh/id_ed25519", private)
	bao.WriteFile("/root/vendor.pem", string(tpmsim.TestCA(t).PEM()))
	bao.bootWithPodman()
	s := &separateSite{
		containerSite: &containerSite{keylimeEnv: &keylimeEnv{debianHost: bao, tools: tools, sshKey: public}, engine: "podman", values: map[string]string{}},
		image:         buildKeylimeImage(t, tools),
	}
	s.mustRun("ln -s packages/*_amd64.deb . && dpkg --install openbao_*.deb openbao-plugin-auth-tpm_*.deb omen_*.deb")
	secrets := regexp.MustCompile(`Unseal Key 1: (\S+)\s+Initial Root Token: (\S+)`).FindStringSubmatch(s.mustRun("omen-setup openbao bao.example.test"))
	if secrets == nil {
		t.Fatal("omen-setup has printed no unseal key and root token")
	}
	s.unsealKey, s.rootToken = secrets[1], secrets[2]
	s.mustRun("echo '. /etc/profile.d/openbao.sh' >>.profile")

	s.bootServers(newHostFromImage(t, tools, "debian-containers.tar", "keylime", s.image+":/opt/image.tar"))
	s.addNodeWithoutKeylime("debian-web.tar")
	s.node.WriteFile("/etc/keylime/agent.conf.d/10-ima.conf", imaListConfig)
	s.publishAgentImage("v0.2.9")
	return s
}

// bootWithPodman boots a host from debian-containers.tar, which then keeps its address across reboots.
func (h *debianHost) bootWithPodman() {
	h.t.Helper()
	h.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(h.name)))
	h.boot()
	logOnFailure(h)
	h.mustRun("systemctl enable network.service && systemctl disable nginx.service")
	h.startEngine("podman")
}

// bootServers boots the machine for Keylime's servers, which must have s.image as /opt/image.tar.
func (s *separateSite) bootServers(h *debianHost) {
	s.t.Helper()
	h.writePrivateFile("/root/.ssh/authorized_keys", s.sshKey)
	h.bootWithPodman()
	h.mustRun("sh -c '" + importImagesScript + "' podman")
	s.mustRun("ssh-keyscan -t ed25519 " + h.name + " " + hostAddress(h.name) + " >>.ssh/known_hosts")
	s.servers = &keylimeEnv{debianHost: h, tools: s.tools, sshKey: s.sshKey}
}

// follow runs a section of the manual on all three hosts.
func (s *separateSite) follow(path string, sections ...string) {
	s.t.Helper()
	s.values["UUID"] = s.uuid
	s.values["192.0.2.10"] = hostAddress(s.servers.name)
	s.runPage(s.node, page{path: path, sections: sections, values: s.values}, s.servers.debianHost)
}

// attestNewSite follows the Keylime guide until the verifier attests the node's identity.
func (s *separateSite) attestNewSite() {
	s.t.Helper()
	s.follow(separateSiteGuide, "Install Keylime", "1. Create the CAs", "2. Describe your hosts", "3. Apply the file")
	s.servers.pollFaster()
	s.uuid = s.servers.mustRun(verifierAgentCommand + " | grep -oE '[0-9a-f-]{36,}'")
	s.waitForAttestations(s.uuid)
}

// assignPolicy follows the guide until the verifier attests the node under the policy "base", which allows bootFiles
// and omen-agent.
func (s *separateSite) assignPolicy() {
	s.t.Helper()
	s.servers.WriteFile("/mnt/image/usr/bin/true", fileContent("/usr/bin/true"))
	s.servers.mustRun("chmod +x /mnt/image/usr/bin/true")
	s.follow(namedPolicyGuide, "Add a runtime policy")
	s.waitForAttestations(s.uuid)
}

func (s *separateSite) waitForAttestations(uuid string) agentRecord {
	s.t.Helper()
	return s.servers.waitForAttestations(uuid)
}

func TestKeylimeGuideWithSeparateServers(t *testing.T) {
	s := newSeparateSite(t)
	s.attestNewSite()
	s.follow(separateSiteGuide, "4. Check whether a host is attested")
	s.assignPolicy()
	s.follow(checkGuide)
	s.waitForNoProblems()
	s.expect(0, "podman ps --all --quiet", `\A\z`)

	s.allowOwnPrograms()
	s.recoverFromEditedScript()
	s.undoSetupAndStartAgain()
}

// allowOwnPrograms follows the guide on "bao", which reaches the tenant's host only over SSH. The node then runs
// one program from each source.
func (s *separateSite) allowOwnPrograms() {
	programs := []string{"/usr/local/bin/report", "/srv/app/venv/bin/app", "/app/server", "/root/bin/backup"}
	s.writeProgram("/root/scripts/report", fileContent(programs[0]))
	s.writeProgram(programs[1], fileContent(programs[1]))
	s.writeProgram("/root/image/app/server", fileContent(programs[2]))
	s.mustRun(`tar -C image -c . | podman import --change 'CMD ["/app/server"]' - localhost/app`)
	s.node.writeProgram(programs[3], fileContent(programs[3]))
	s.values["IMAGE"] = "localhost/app"
	s.values["192.0.2.11"] = s.node.name
	for _, guide := range []string{ownFilesGuide, virtualEnvGuide, containerImageGuide, hostFilesGuide} {
		s.follow(guide)
	}
	s.mustRun("podman rm --all")
	for _, program := range programs {
		s.node.measure(program)
	}
	s.expect(0, "omen runtime-policy check node1", `"base" lacks 0 of`)
	s.waitForAttestations(s.uuid)
}

func (s *separateSite) recoverFromEditedScript() {
	s.node.measureDigest("/usr/local/bin/report", fileDigest("an edit"))
	s.waitForOutput("omen host node1", `claims\s+to\s+have\s+run\s+"/usr/local/bin/report"`)
	s.servers.waitForOutput("omen-agent status", `claims\s+to\s+have\s+run\s+"/usr/local/bin/report"`)
	const missing = `^changed\s+"/usr/local/bin/report"$`
	s.expect(10, "omen runtime-policy check node1", missing)
	s.servers.expect(10, "omen runtime-policy check "+s.uuid, missing)

	s.writeProgram("/root/scripts/report", fileContent("an edit"))
	s.follow(ownFilesGuide)
	s.expect(0, "omen enable --yes node1 && omen apply --wait 5m")
	s.waitForNoProblems()
}

// undoSetupAndStartAgain checks that the manual page's steps leave machines that omen-setup takes for new.
func (s *separateSite) undoSetupAndStartAgain() {
	s.WriteFile("/root/fleet.toml", "server = \"https://bao.example.test:8200\"\n[host.keylime]\n[host.node1]\n")
	s.node.mustRun("systemctl stop keylime_agent.service")
	s.servers.mustRun("systemctl stop " + serverUnits)
	s.expect(0, "omen apply --yes --prune")
	s.servers.expect(0, "! ls /etc/keylime/certs/verifier.key")
	s.follow("docs/uninstall.md#undo-omen-setup")
	s.mustRun("userdel openbao") // the stand-in for OpenBao's package cannot be installed twice
	s.expect(0, "dpkg --install openbao_*.deb && omen-setup openbao bao.example.test", "^Unseal Key 1")
	s.servers.expect(0, "omen-setup keylime-servers", "are running")
	s.expect(0, "omen-setup keylime-agent node1", "node1: installed the Keylime agent")
}
