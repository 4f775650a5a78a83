// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/testca"
)

// runningComposeFile has the commonest shape among public projects. Its services have a prefix, published
// ports and no restart policy. They mount their configuration from the project's directory.
const runningComposeFile = `services:
  keylime-verifier:
    image: quay.io/keylime/keylime_verifier:v7.14.3
    ports: ["8881:8881"]
    environment:
      KEYLIME_VERIFIER_TLS_DIR: generate
    volumes: &volumes
      - ./config:/etc/keylime:ro
      - data:/var/lib/keylime
  keylime-registrar:
    image: quay.io/keylime/keylime_registrar:v7.14.3
    depends_on: [keylime-verifier]
    ports: ["8890:8890", "8891:8891"]
    volumes: *volumes
  keylime-tenant:
    image: quay.io/keylime/keylime_tenant:v7.14.3
    profiles: [tools]
    volumes: *volumes
volumes:
  data:
`

// composeConfigScript creates the project's ./config, in which the components use container names.
const composeConfigScript = `set -e
cd ` + composeProject + `
mkdir config
tar -C config -xf /opt/image.tar --strip-components=3 ./etc/keylime
sed -i -e 's/^ip = .*/ip = 0.0.0.0/' -e 's/^require_ek_cert = .*/require_ek_cert = False/' \
	-e 's/^verifier_ip = .*/verifier_ip = keylime-verifier/' -e 's/^registrar_ip = .*/registrar_ip = keylime-registrar/' \
	config/{verifier,registrar,tenant}.conf`

const (
	composeProject = "/opt/attestation"
	composeCommand = "docker compose --project-directory " + composeProject + " "
)

// TestKeylimeUnderComposeIsTakenOver follows the containers page for a site that already attests a
// host, and then takes that site through its life with Omen.
func TestKeylimeUnderComposeIsTakenOver(t *testing.T) {
	s := newContainerSite(t, "docker")
	s.startComposeSite()
	s.switchComposeSite()
	s.checkComposeUnits()
	s.takeOverComposeSite()
	s.trustWebhookCA()
	s.checkTenantScript()
	s.checkWritableFileIsRefused("/etc/keylime/logging.conf")
	s.checkWritableProjectIsNotRead()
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
	s.startNewDeployment("docs/reference/keylime-images.md#use-docker-compose")
	s.attestNewSite()
}

// startComposeSite starts Keylime without Omen, and attests the node.
func (s *containerSite) startComposeSite() {
	s.WriteFile(composeProject+"/docker-compose.yml", runningComposeFile)
	s.mustRun(composeConfigScript)
	s.mustRun(composeCommand + "up --detach keylime-verifier")
	s.waitForSuccess("curl -sSk https://127.0.0.1:8881/version") // the registrar needs the verifier's CA
	s.mustRun(composeCommand + "up --detach")
	s.waitForServers()
	s.attestWithoutOmen(composeCommand+"run --rm -T --volume /root/policy.json:/policy.json keylime-tenant", "/var/lib/docker/volumes/attestation_data/_data")

	s.values["PROJECT"] = composeProject
	for _, component := range []string{"verifier", "registrar", "tenant"} {
		s.values[strings.ToUpper(component)] = "attestation-keylime-" + component + "-1"
		s.values[strings.ToUpper(component)+"_SERVICE"] = "keylime-" + component
	}
}

// switchComposeSite follows the containers page. Its first attempt skips the copy of the configuration.
func (s *containerSite) switchComposeSite() {
	const switchGuide = "docs/reference/migrate-containers.md#switch-to-the-compose-units"
	s.mustRun("find " + composeProject + " -type f -exec sha256sum {} + >site.sha256")
	if !dataMountPattern.MatchString(s.runChecks(composeProject)) {
		s.t.Fatal("the first check does not show the site's volume")
	}
	s.installOmen()
	s.follow(prepareSiteGuide, "Copy Omen's files")
	s.follow("docs/reference/migrate-containers.md#adapt-the-compose-files")
	s.pasteWithoutConfiguration(switchGuide)
	before := s.serverProcesses()
	s.expect(1, "systemctl start "+serverUnits, "Assertion failed")
	if s.serverProcesses() != before {
		s.t.Fatal("without the configuration, the units have stopped a server")
	}

	s.follow(prepareSiteGuide, "Copy the configuration")
	// This site need not save its data, but the command must also work with Docker.
	s.follow(prepareSiteGuide, "Save data that is in no volume")
	s.mustRun("cd /var/lib/keylime-servers && grep -q /usr/bin/true cv_data.sqlite && grep -q " + s.uuid + " reg_data.sqlite && test -s cv_ca/cacert.crt")
	s.follow(switchGuide)
	s.follow(checkGuide)
	s.follow("docs/reference/migrate-containers.md#return-to-your-own-compose-setup")
	s.follow(checkGuide)
	s.follow(switchGuide)
	s.expect(0, "sha256sum --check --quiet site.sha256")
}

// checkComposeUnits checks that a server exits by itself when its unit stops, and that the server
// responds as soon as its unit has started. Omen probes a restarted server only once. Both servers must
// also return after a restart of Docker, although the site had no restart policy.
func (s *containerSite) checkComposeUnits() {
	s.mustRun("systemctl stop keylime_registrar.service")
	s.expect(0, "docker inspect --format '{{.State.Status}} {{.State.ExitCode}}' "+s.values["REGISTRAR"], "^exited 0$")
	s.expect(0, "systemctl start keylime_registrar.service && "+serversRespondCommand)

	s.mustRun("systemctl restart docker.service")
	s.waitForServers()
}

// checkWritableProjectIsNotRead checks that the units do not even run Compose to stop a server.
func (s *containerSite) checkWritableProjectIsNotRead() {
	const override = composeProject + "/compose.override.yaml"
	before := s.serverProcesses()
	s.mustRun("chmod g+w " + override)
	s.expect(1, "keylime_tenant -c cvlist", override+" has mode 664")
	s.expect(1, "systemctl restart keylime_verifier.service")
	s.waitForOutput("journalctl --unit=keylime_verifier.service", override+" has mode 664")
	if s.serverProcesses() != before {
		s.t.Error("the unit has run Compose with a writable project")
	}

	s.mustRun("chmod g-w " + override + " && systemctl restart keylime_verifier.service")
	s.waitForAttestations(s.uuid)
}

// takeOverComposeSite follows the migration guide. Its first attempt overlooks a TLS variable.
func (s *containerSite) takeOverComposeSite() {
	s.prepareMigration(composeProject)
	s.mustRun("omen init --yes --domain example.test --keylime --virtual-roots vendor.pem")
	s.expect(0, "! omen apply --yes bao", "environment variable KEYLIME_VERIFIER_TLS_DIR: setting is overridden")
	s.mustRun("sed -i '/environment/d; /TLS_DIR/d' " + composeProject + "/docker-compose.yml")
	s.follow("docs/keylime-containers.md#restart-or-stop-a-server")
	s.waitForAttestations(s.uuid)
	s.finishMigration()
}

// trustWebhookCA follows the migration guide's step for a webhook with a private CA.
func (s *containerSite) trustWebhookCA() {
	s.WriteFile("/etc/omen-agent/webhook-ca.pem", string(testca.New(s.t, "webhook").RootPEM))
	s.follow(migrationGuide, "Trust the CA of a revocation webhook")
	s.expect(0, "openssl verify -CAfile /etc/keylime/certs/ca.crt /etc/omen-agent/webhook-ca.pem")
	s.waitForAttestations(s.uuid)
	s.waitForNoProblems()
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
	s.mustRun("openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 | openssl pkey -pubout -out ima.pub")
	s.expect(0, "omen runtime-policy create --replace --yes base /mnt/image omen-agent_*_amd64.deb --ima-key ima.pub", "Added 1 signing key")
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
	s.expect(0, composeCommand+"logs keylime-verifier | grep 'not found in allowlist'", "/tmp/miner")

	s.node.powerOff()
	s.node.powerOn()
	s.mustRun("omen enable --yes node1")
	s.waitForAttestations(s.uuid)
	s.waitForKeylimeState(s.node, "attested")
}
