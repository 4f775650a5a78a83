// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

// runningComposeFile is a typical project that predates Omen. It has a bridge network with published
// ports, Keylime's generated CA in a shared volume, and settings in variables.
const runningComposeFile = `services:
  verifier:
    image: quay.io/keylime/keylime_verifier:v7.14.3
    restart: unless-stopped
    ports: ["8881:8881"]
    environment:
      KEYLIME_VERIFIER_IP: 0.0.0.0
      KEYLIME_VERIFIER_REGISTRAR_IP: registrar
      KEYLIME_VERIFIER_TLS_DIR: generate
    volumes:
      - data:/var/lib/keylime
  registrar:
    image: quay.io/keylime/keylime_registrar:v7.14.3
    restart: unless-stopped
    depends_on: [verifier]
    ports: ["8890:8890", "8891:8891"]
    environment:
      KEYLIME_REGISTRAR_IP: 0.0.0.0
    volumes:
      - data:/var/lib/keylime
  tenant:
    image: quay.io/keylime/keylime_tenant:v7.14.3
    profiles: [tools]
    network_mode: host
    environment:
      KEYLIME_TENANT_REQUIRE_EK_CERT: "False"
    volumes:
      - data:/var/lib/keylime
volumes:
  data:
`

const (
	composeCommand = "docker compose --project-directory /srv/keylime "
	migrationGuide = "docs/migrate.md#migrate-an-existing-keylime-deployment"
)

// TestKeylimeUnderComposeIsTakenOver follows the containers page for a site that already attests a
// host, and then takes that site through its life with Omen.
func TestKeylimeUnderComposeIsTakenOver(t *testing.T) {
	s := newContainerSite(t, "docker")
	s.startComposeSite()
	s.follow("docs/keylime-containers.md#prepare-the-project")
	s.follow("docs/keylime-containers.md#install-the-units")
	s.checkComposeUnits()
	s.takeOverComposeSite()
	s.follow("docs/keylime-containers.md#run-keylimes-commands")
	s.renew()
	s.rebootWithSealedKeys()
	s.cutPowerBeforeUrgentRenewal()
	s.rotateCA()
	s.replaceRuntimePolicy()
	s.quarantineNode()

	s.follow(migrationGuide, "Undo the migration")
	s.expect(0, "openssl s_client -connect 127.0.0.1:8881 </dev/null", `^subject=.*CN ?= ?server\b`)
	s.waitForAttestations(s.uuid)
}

// TestKeylimeUnderComposeStartsNew follows the containers page for a new project.
func TestKeylimeUnderComposeStartsNew(t *testing.T) {
	s := newContainerSite(t, "docker")
	s.follow("docs/keylime-containers.md#use-docker-compose")
	s.attestNewSite()
}

// startComposeSite starts Keylime without Omen, and attests the node with the runtime policy "base".
func (s *containerSite) startComposeSite() {
	const tenant = composeCommand + "run --rm -T --volume /root/policy.json:/policy.json tenant "
	s.WriteFile("/srv/keylime/compose.yaml", runningComposeFile)
	s.WriteFile("/root/policy.json", runtimePolicy(s.t))
	s.mustRun(composeCommand + "up --detach")
	s.mustRun(`echo "DATA_VOLUME=$(docker volume inspect --format '{{.Mountpoint}}' keylime_data)" >>.profile`)
	s.waitForServers()

	s.uuid = testnet.AgentUUID
	s.mustRun("ssh node1 install -d -o keylime /var/lib/keylime/cv_ca && ssh node1 'cat >/var/lib/keylime/cv_ca/cacert.crt' <$DATA_VOLUME/cv_ca/cacert.crt")
	s.node.configureManually("")
	s.node.mustRun("sed -i /^uuid/d /etc/keylime/agent.conf.d/20-site.conf && systemctl enable --now keylime_agent.service")
	s.node.waitForSuccess("ss -Hltn | grep -q :9002")
	s.mustRun(tenant + "-c addruntimepolicy --runtime-policy-name base --runtime-policy /policy.json")
	s.mustRun(tenant + "-c add -t " + hostAddress(s.node.name) + " --uuid " + s.uuid + " --runtime-policy-name base")
	s.waitForAttestations(s.uuid)
}

// checkComposeUnits checks that a server exits by itself when its unit stops, and that the server
// responds as soon as its unit has started. Omen probes a restarted server only once.
func (s *containerSite) checkComposeUnits() {
	s.mustRun("systemctl stop keylime_registrar.service")
	s.expect(0, "docker inspect --format '{{.State.Status}} {{.State.ExitCode}}' keylime-registrar-1", "^exited 0$")
	s.expect(0, "systemctl start keylime_registrar.service && "+serversRespondCommand)
}

// takeOverComposeSite follows the migration guide. Its first attempt overlooks a TLS variable.
func (s *containerSite) takeOverComposeSite() {
	s.follow(migrationGuide, "Describe your hosts")
	s.mustRun(`sed -i 's/^attest .*/attest = "base"/; /^tenant/a auto_quarantine = true' fleet.toml`)
	s.follow("docs/keylime-containers.md#hand-the-servers-to-omen")
	s.waitForAttestations(s.uuid) // the verifier loads a changed policy after one quote
	s.node.mustRun("dpkg --install packages/omen-agent_*_amd64.deb")
	s.node.measureInstalled("/usr/bin/omen-agent")

	before := s.servedSerials()
	s.mustRun("omen init --yes --domain example.test --keylime --virtual-roots vendor.pem")
	s.expect(0, "! omen apply --yes bao", "environment variable KEYLIME_VERIFIER_TLS_DIR: setting is overridden")
	s.mustRun("sed -i /TLS_DIR/d /srv/keylime/compose.yaml")
	s.follow("docs/keylime-containers.md#restart-or-stop-a-server")
	s.waitForAttestations(s.uuid)

	s.follow(migrationGuide, "Start from Keylime's generated CA")
	s.wantNewCertificates(before)
	s.expect(0, "omen host node1", `attested by Keylime \(policy "base"\), agent `+s.uuid[:8])
}

// cutPowerBeforeUrgentRenewal checks that a renewal at boot reaches the servers, although Docker has
// already started them with the old certificates.
func (s *containerSite) cutPowerBeforeUrgentRenewal() {
	before := s.servedSerials()
	s.mustRun("systemctl stop omen-agent.service && cp /etc/omen-agent/agent.toml agent.toml.before")
	// A changed configuration makes the renewal urgent. The units wait for it, even on a slow machine.
	s.mustRun(`sed -i -e '/^ttl/d' -e '/^\[\[certificate\]\]/a ttl = "20h"' -e '$a [boot]\nhold = "8m"' /etc/omen-agent/agent.toml`)
	s.cutPowerAndBoot()

	s.waitForServers()
	s.expect(3, "systemctl is-active "+serverUnits, `\Ainactive\ninactive$`)
	s.unseal()
	s.waitForOutput("systemctl is-system-running", "^(running|degraded)$")
	s.wantNewCertificates(before)
	s.expect(1, "journalctl --boot --unit=omen-agent.service | grep -i 'rolled back'")
}

// rotateCA replaces all CAs. It revokes the old certificates instead of waiting until they expire.
func (s *containerSite) rotateCA() {
	before := s.servedSerials()
	oldRoot := s.mustRun("omen ca --pem")
	s.expect(10, "omen ca replace --yes")
	s.renewServerThenNode()
	s.mustRun("for mount in pki_int pki_keylime_clients; do bao list $mount/certs | grep : >$mount.serials; done")
	s.expect(10, "omen ca replace --yes", "The new CAs are issuing")
	s.renewServerThenNode()
	s.waitForAttestations(s.uuid)
	s.mustRun(`for mount in pki_int pki_keylime_clients; do for serial in $(cat $mount.serials); do
		bao read -field=certificate $mount/cert/$serial | openssl x509 -noout -text | grep -q CA:TRUE || bao write $mount/revoke serial_number=$serial || exit
	done; done`)
	s.expect(0, "omen ca replace --yes", "The CAs are replaced")
	if strings.Contains(s.mustRun("omen ca --pem"), oldRoot) {
		s.t.Error("the fleet still has the old root")
	}
	s.renewServerThenNode() // otherwise each host drops the old root at a time of its own
	s.wantNewCertificates(before)
}

// renewServerThenNode keeps the two restarts apart, because the Python agent exits if the registrar is down.
func (s *containerSite) renewServerThenNode() {
	s.mustRun("omen renew bao")
	s.mustRun("omen renew node1")
}

// replaceRuntimePolicy checks that "omen runtime-policy" works with keylime-policy in a container.
func (s *containerSite) replaceRuntimePolicy() {
	s.WriteFile("/mnt/image/usr/bin/true", fileContent("/usr/bin/true"))
	s.WriteFile("/mnt/image/usr/bin/tool", fileContent("/usr/bin/tool"))
	s.mustRun("chmod +x /mnt/image/usr/bin/*")
	s.expect(0, "omen runtime-policy create --replace --yes base /mnt/image omen-agent_*_amd64.deb")
	s.waitForAttestations(s.uuid)
	s.node.measure("/usr/bin/tool")
	s.expect(0, "omen runtime-policy check base node1", "lacks 0 of")
	s.waitForAttestations(s.uuid)
}

// quarantineNode violates the runtime policy, and then recovers the node.
func (s *containerSite) quarantineNode() {
	s.node.violatePolicy()
	s.waitForViolation(s.uuid)
	s.waitForHostState(s.node, "quarantined")
	s.expect(0, composeCommand+"logs verifier | grep 'not found in allowlist'", "/tmp/miner")

	s.node.powerOff()
	s.node.powerOn()
	s.mustRun("omen enable --yes node1")
	s.waitForAttestations(s.uuid)
	s.waitForKeylimeState(s.node, "attested")
}
