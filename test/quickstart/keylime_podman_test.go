// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"fmt"
	"strings"
	"testing"
)

// runningQuadletFile has the shape of the only public Quadlet site, which uses the same file names as Omen.
// Each server has only its own certificates in a volume, so the databases disappear when a unit stops.
const runningQuadletFile = `[Container]
Image=registry.example.test/keylime_%[1]s:site
ContainerName=keylime_%[1]s
Environment=KEYLIME_%[2]s_IP=0.0.0.0
PublishPort=%[3]s:%[3]s
Volume=%[4]s
Volume=/etc/keylime/%[1]s.conf.d:/etc/keylime/%[1]s.conf.d

[Service]
Restart=always
RestartSec=5

[Install]
WantedBy=multi-user.target
`

// TestKeylimeUnderPodmanIsTakenOver follows the containers page for a Quadlet site that already attests
// a host. The servers' host also has a Keylime agent's configuration and user.
func TestKeylimeUnderPodmanIsTakenOver(t *testing.T) {
	s := newContainerSite(t, "podman")
	s.startQuadletSite()
	s.switchQuadletSite()
	s.prepareMigration("/root")
	s.finishMigration()
	s.checkTenantScript()
	s.checkWritableFileIsRefused("/etc/keylime/logging.conf")
	s.renew()
	s.expect(0, "sha256sum --check --quiet site.sha256")

	s.node.violatePolicy()
	s.waitForViolation(s.uuid)
}

// startQuadletSite starts Keylime without Omen, and attests the node.
func (s *containerSite) startQuadletSite() {
	s.WriteFile("/etc/keylime/agent.conf", hostAgentConfig)
	s.mustRun("useradd --system --user-group --groups tss keylime")
	for _, component := range []string{"verifier", "registrar", "tenant"} {
		image := "registry.example.test/keylime_" + component + ":site"
		s.mustRun(fmt.Sprintf("podman tag %[1]s %[2]s && podman untag %[1]s %[1]s", "quay.io/keylime/keylime_"+component+":v7.14.3", image))
		s.values[strings.ToUpper(component)] = "keylime_" + component
		s.values[strings.ToUpper(component)+"_IMAGE"] = image
	}
	volumes := map[string]string{"verifier": "keylime:/var/lib/keylime/cv_ca", "registrar": "/srv/reg_ca:/var/lib/keylime/reg_ca"}
	for server, ports := range map[string]string{"verifier": "8881", "registrar": "8890-8891"} {
		s.WriteFile("/etc/containers/systemd/keylime_"+server+".container", fmt.Sprintf(runningQuadletFile, server, strings.ToUpper(server), ports, volumes[server]))
		s.WriteFile("/etc/keylime/"+server+".conf.d/10-site.conf", "["+server+"]\nauto_migrate_db = True\n")
	}
	s.mustRun("systemctl daemon-reload && systemctl start keylime_verifier.service")
	s.waitForSuccess("curl -sSk https://127.0.0.1:8881/version") // the registrar needs the verifier's CA
	s.mustRun("mkdir volumes && ln -s $(podman volume inspect --format '{{.Mountpoint}}' keylime) volumes/cv_ca")
	s.mustRun("mkdir /srv/reg_ca && cp volumes/cv_ca/{cacert.crt,server-cert.crt,server-private.pem} /srv/reg_ca/")
	s.WriteFile("/etc/keylime/registrar.conf.d/20-tls.conf", "[registrar]\ntls_dir = /var/lib/keylime/reg_ca\ntrusted_client_ca = ['cacert.crt']\n")
	s.mustRun("systemctl start keylime_registrar.service")
	s.waitForServers()

	s.attestWithoutOmen("podman run --rm --network host --env KEYLIME_TENANT_REQUIRE_EK_CERT=False --volume keylime:/var/lib/keylime/cv_ca "+
		"--volume /root/policy.json:/policy.json "+s.values["TENANT_IMAGE"], "/root/volumes")
}

// switchQuadletSite follows the containers page. Its first attempt skips the copy of the configuration.
func (s *containerSite) switchQuadletSite() {
	const switchGuide = "docs/reference/migrate-containers.md#switch-to-the-quadlet-files"
	s.mustRun("find /etc/keylime -type f -exec sha256sum {} + >site.sha256 && (cd /etc/containers/systemd && sha256sum *.container) >quadlet.sha256")
	if dataMountPattern.MatchString(s.runChecks("/root")) {
		s.t.Fatal("the first check does not reveal that the databases are in no volume")
	}
	s.installOmen()
	s.values["DATA"] = "/var/lib/keylime-servers"
	s.follow(prepareSiteGuide, "Copy Omen's files", "Save data that is in no volume")
	s.follow("docs/reference/migrate-containers.md#adapt-the-podman-files")
	// The page leaves this edit to the reader.
	s.mustRun(`cd omen-keylime/podman && for file in *.container; do sed -i "/^\[Container\]/a $(grep ^Environment= /etc/containers/systemd/$file)" $file; done`)
	s.pasteWithoutConfiguration(switchGuide)

	s.follow(prepareSiteGuide, "Copy the configuration")
	s.follow(switchGuide)
	s.expect(0, "sha256sum --check --quiet site.sha256 && cd omen-keylime/podman/old && sha256sum --check --quiet ~/quadlet.sha256")
	s.follow(checkGuide)

	// The page leaves this edit to the reader too.
	s.mustRun(`sed -i '/^\[Container\]/a Volume=/var/lib/keylime-servers:/var/lib/keylime' omen-keylime/podman/old/*`)
	s.follow("docs/reference/migrate-containers.md#return-to-your-own-podman-setup")
	s.follow(checkGuide)
	s.follow(switchGuide)
}

// TestKeylimeUnderPodmanStartsNew follows the containers page for a new site with Podman's Quadlet.
func TestKeylimeUnderPodmanStartsNew(t *testing.T) {
	const quadletFile = " /etc/containers/systemd/keylime_verifier.container"
	s := newContainerSite(t, "podman")
	s.startNewDeployment("docs/reference/keylime-images.md#use-podman")
	s.attestNewSite()
	s.follow("docs/keylime-containers.md#run-keylimes-commands")
	s.expect(0, "omen runtime-policy create base omen-agent_*_amd64.deb", `Created runtime policy "base"`)
	s.restorePolicies()
	s.upgradeImages()
	s.expect(1, "journalctl --unit='keylime_*' | grep SIGKILL")

	s.mustRun(`sed -i '/^\[Container\]/a Environment=KEYLIME_VERIFIER_ENABLE_AGENT_MTLS=False'` + quadletFile)
	s.follow("docs/keylime-containers.md#restart-or-stop-a-server")
	s.wantVariableNamed("KEYLIME_VERIFIER_ENABLE_AGENT_MTLS")
	s.mustRun("sed -i /AGENT_MTLS/d" + quadletFile)
	s.follow("docs/keylime-containers.md#restart-or-stop-a-server")
	s.waitForServers()
	s.expect(0, "omen-agent verify")
}

// restorePolicies loses the policy "base" between an export and an import.
func (s *containerSite) restorePolicies() {
	s.exportPolicies(s.debianHost)
	s.mustRun("keylime_tenant -c deleteruntimepolicy --runtime-policy-name base")
	s.importPolicies(s.debianHost)
	s.mustRun("mv policies exported")
	s.exportPolicies(s.debianHost)
	s.expect(0, "grep -q /usr/bin/omen-agent policies/base.json && diff -r exported policies")
}

func (s *containerSite) upgradeImages() {
	s.values["TAG"] = "v7.99.0"
	s.mustRun("for name in quay.io/keylime/keylime_{verifier,registrar,tenant}; do podman tag $name:v7.14.3 $name:v7.99.0; done")
	s.follow("docs/upgrade.md#upgrade-the-servers-images")
	s.expect(0, "podman ps --format '{{.Image}}'", "verifier:v7.99.0", "registrar:v7.99.0")
}
