// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
)

const (
	exportImageGuide  = "docs/reference/keylime-images.md#export-the-image"
	installImageGuide = "docs/reference/keylime-images.md#install-the-image-on-a-host"
	allowImageGuide   = "docs/reference/keylime-images.md#add-the-image-to-a-runtime-policy"
)

// TestKeylimeAgentFromImageOnNewHost starts from two hosts without Keylime or a compiler. The node has no
// container engine either.
func TestKeylimeAgentFromImageOnNewHost(t *testing.T) {
	s := newContainerServer(t, "podman")
	s.addNodeWithoutKeylime("debian-web.tar")
	s.node.WriteFile("/etc/keylime/agent.conf.d/10-ima.conf", imaListConfig+"enable_revocation_notifications = true\n")
	s.publishAgentImage("v0.2.9")
	s.startNewDeployment("docs/reference/keylime-images.md#use-podman")
	s.follow(exportImageGuide)
	s.follow(installImageGuide)
	s.node.expect(3, "systemctl is-active keylime_agent.service")
	s.node.expect(0, "find /opt/keylime-agent -perm /6000 -type f", `\A\z`)
	s.attestNewSite()
	s.node.expect(0, "grep \"^Uid:.$(id -u keylime)\\s\" /proc/$(systemctl show --value -p MainPID keylime_agent)/status")

	s.assignPolicyWithAgentImage()
	s.renewAgent()
	s.rebootNodeWithAgentImage()

	s.publishAgentImage("v0.2.10")
	s.follow("docs/upgrade.md#update-to-a-newer-image")
	s.node.expect(0, "tail -c 8 /proc/$(systemctl show --value -p MainPID keylime_agent)/exe; ls /opt", `^v0\.2\.10$`, `^keylime-agent$`)
	s.node.measureAgentImage()
	s.wantAttestedWithPolicy()

	s.node.violatePolicy()
	s.waitForViolation(s.uuid)
}

// TestKeylimeAgentMovesOutOfContainer starts from a Keylime agent that runs as its image's label suggests,
// with its UUID in a variable, and its CA in /etc/keylime.
func TestKeylimeAgentMovesOutOfContainer(t *testing.T) {
	const moveGuide = "docs/reference/migrate-containers.md#move-a-keylime-agent-out-of-its-container"
	s := newContainerServer(t, "podman")
	s.addNodeWithoutKeylime("debian-containers.tar")
	s.publishAgentImage("v0.2.9")
	s.startNewDeployment("docs/reference/keylime-images.md#use-podman")
	s.attestAgentInContainer()
	attestationKey := s.registeredAttestationKey()

	s.values["AGENT"] = "keylime-agent"
	s.values["DATA_DIR"] = s.mustRun("echo $DATA_VOLUME")
	s.follow(moveGuide, "Copy the container's files")
	s.follow(exportImageGuide)
	s.expect(1, "omen runtime-policy add base keylime-agent-v0.2.9", "KEYLIME_DIR must name")
	s.follow(moveGuide, "Allow the image")
	s.follow(installImageGuide)
	s.follow(moveGuide, "Switch to the unit")
	s.node.measureAgentImage()
	s.follow(checkGuide)
	s.follow(moveGuide, "Return to the container")
	s.follow(checkGuide)
	s.follow(moveGuide, "Switch to the unit")
	s.follow(checkGuide)
	if uuid := s.node.uuid(); uuid != s.uuid {
		t.Fatalf("the UUID has changed from %s to %s", s.uuid, uuid)
	}
	s.waitForAttestations(s.uuid)
	if s.registeredAttestationKey() != attestationKey {
		t.Error("the Keylime agent has a new attestation key")
	}

	s.follow(migrationGuide, "Describe your hosts")
	s.mustRun(`sed -i 's/^attest .*/attest = "base"/' fleet.toml`)
	s.follow("docs/reference/migrate-containers.md#hand-the-servers-to-omen")
	s.node.mustRun("dpkg --install packages/omen-agent_*_amd64.deb")
	s.values["var/lib/keylime/cv_ca/cacert.crt"] = "etc/keylime/cacert.crt" // as the page says for another trusted_client_ca
	s.follow(migrationGuide, "Start from Keylime's generated CA")
	s.wantAttestedWithPolicy()
	s.renewAgent()
	s.rebootNodeWithAgentImage()
}

// assignPolicyWithAgentImage checks that the host's own image is not enough for a runtime policy.
func (s *containerSite) assignPolicyWithAgentImage() {
	s.node.measureAgentImage()
	s.WriteFile("/mnt/image/usr/bin/true", fileContent("/usr/bin/true"))
	s.mustRun("chmod +x /mnt/image/usr/bin/true && omen runtime-policy create base /mnt/image omen-agent_*_amd64.deb")
	s.expect(10, "omen runtime-policy check base node1", "/usr/bin/keylime_agent")
	s.follow(allowImageGuide)
	s.mustRun(`sed -i 's/^attest .*/attest = "base"/' fleet.toml && omen apply --yes --wait 5m`)
	s.wantAttestedWithPolicy()
}

func (s *containerSite) wantAttestedWithPolicy() {
	s.t.Helper()
	s.waitForAttestations(s.uuid)
	s.waitForOutput("omen host node1", `attested by Keylime \(policy "base"\), agent `+s.uuid[:8])
	s.expect(0, "omen runtime-policy check base node1", "lacks 0 of")
	s.waitForNoProblems()
}

// renewAgent checks from outside that the Keylime agent presents its new certificate.
func (s *containerSite) renewAgent() {
	s.t.Helper()
	const servedSerial = "openssl s_client -connect node1:9002 </dev/null 2>/dev/null | openssl x509 -noout -serial"
	before := s.mustRun(servedSerial)
	s.expect(0, "omen renew node1")
	if s.mustRun(servedSerial) == before {
		s.t.Errorf("the Keylime agent still presents the certificate with %s", before)
	}
	s.wantAttestedWithPolicy()
}

// rebootNodeWithAgentImage checks that the unit starts at boot, and finds its TPM-sealed key.
func (s *containerSite) rebootNodeWithAgentImage() {
	s.t.Helper()
	s.node.expect(0, "realpath /etc/keylime/certs/agent.key", "^/run/")
	s.node.powerOff()
	s.node.powerOn()
	s.node.measureAgentImage()
	if uuid := s.node.uuid(); uuid != s.uuid {
		s.t.Fatalf("the UUID has changed from %s to %s", s.uuid, uuid)
	}
	s.wantAttestedWithPolicy()
}

// attestAgentInContainer attests a Keylime agent under Podman, without Omen. Its variables are the guide's example.
func (s *containerSite) attestAgentInContainer() {
	s.uuid = "5a1f0c3e-7b42-4d19-9c68-2e8d4b7a90f1"
	s.mustRun(`sed -i 's/^ip = .*/ip = 0.0.0.0/; s/^require_ek_cert = .*/require_ek_cert = False/' /etc/keylime/{verifier,registrar,tenant}.conf`)
	s.waitForServers()
	s.mustRun("systemctl restart " + serverUnits)
	s.waitForServers()
	s.mustRun(`echo "DATA_VOLUME=$(podman volume inspect --format '{{.Mountpoint}}' keylime)" >>.profile`)

	s.node.startEngine("podman")
	s.node.WriteFile("/srv/agent/agent.conf.d/10-ima.conf", imaListConfig)
	s.mustRun(`ssh node1 "podman import --change 'ENTRYPOINT [\"/bin/keylime_agent\"]' - ` + agentImage + `" </opt/agent.tar`)
	s.mustRun("scp $DATA_VOLUME/cv_ca/cacert.crt node1:")
	s.node.mustRun(`set -e
systemctl start tpm2-abrmd.service
useradd --system --uid 772 --no-user-group dbus-knows-this-id
podman volume create keylime-agent
data=$(podman volume inspect --format '{{.Mountpoint}}' keylime-agent)
install -m 0644 cacert.crt /srv/agent/
touch $data/in-use # Podman gives an empty volume to root
chown -R 772:771 $data
podman run --detach --read-only --name keylime-agent --network host --tmpfs /var/lib/keylime/secure:rw,size=1m,mode=0700 \
	--volume keylime-agent:/var/lib/keylime --volume /srv/agent/agent.conf.d:/etc/keylime/agent.conf.d:ro \
	--volume /srv/agent/cacert.crt:/etc/keylime/cacert.crt:ro --env KEYLIME_AGENT_TRUSTED_CLIENT_CA=/etc/keylime/cacert.crt \
	--volume /run/dbus:/run/dbus --volume /var/lib/ima:/var/lib/ima:ro --env TCTI=` + debian.ResourceManagerTCTI + ` \
	--env KEYLIME_AGENT_UUID=` + s.uuid + ` --env KEYLIME_AGENT_IP=0.0.0.0 \
	--env KEYLIME_AGENT_CONTACT_IP=` + hostAddress(s.node.name) + ` --env KEYLIME_AGENT_REGISTRAR_IP=` + hostAddress(s.name) + ` \
	` + agentImage + ` >/dev/null 2>&1`)
	s.node.waitForSuccess("podman logs keylime-agent; ss -Hltn | grep -q :9002")
	s.mustRun("mkdir -p -m 0700 " + tenantDir + " && cp policy.json " + tenantDir + " && keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy " + tenantDir + "/policy.json")
	s.mustRun("keylime_tenant -c add -t " + hostAddress(s.node.name) + " --uuid " + s.uuid + " --runtime-policy-name base")
	s.waitForAttestations(s.uuid)
}

func (s *containerSite) registeredAttestationKey() string {
	s.t.Helper()
	return s.mustRun(registrarAgentCommand + s.uuid + ` | grep -oE '"aik_tpm": "[^"]+"'`)
}
