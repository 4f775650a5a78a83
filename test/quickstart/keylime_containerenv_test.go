// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// A test host is itself a container, with read-only cgroup controllers, and no kernel keyring or nft.
// These files make both engines do without them.
const (
	nestedRuntime = `#!/bin/bash
for arg; do
	args+=("$arg")
	[ "$arg" != create ] || args+=(--no-new-keyring)
done
exec crun --cgroup-manager=disabled "${args[@]}"
`
	nestedDockerConfig  = `{"default-runtime": "nested", "runtimes": {"nested": {"path": "/usr/local/bin/nested-runtime"}}}`
	nestedPodmanConfig  = "[containers]\nkeyring = false\ncgroups = \"disabled\"\ndefault_sysctls = []\ndefault_ulimits = []\n[network]\nfirewall_driver = \"iptables\"\n"
	nestedQuadletConfig = "[Container]\nCgroupsMode=disabled\n"
)

// importImagesScript gives the engine in $0 three images with the names and entry points of Keylime's
// own, so that the shipped files run unchanged.
const importImagesScript = `set -e
for component in verifier registrar tenant; do
	"$0" import --change "ENTRYPOINT [\"keylime_$component\"]" /opt/image.tar quay.io/keylime/keylime_$component:v7.14.3
done`

const (
	serverUnits    = "keylime_verifier.service keylime_registrar.service"
	tenantDir      = "/var/lib/keylime-tenant"
	checkGuide     = "docs/keylime.md#check-that-attestation-goes-on"
	migrationGuide = "docs/migrate.md#migrate-an-existing-keylime-deployment"
)

// A containerSite has the host "bao", with OpenBao and a container engine but no Keylime, and a
// node with a Keylime agent. The engine runs only inside that host.
type containerSite struct {
	*keylimeEnv
	engine string // "docker" or "podman"
	node   keylimeNode
	uuid   string // of the node's Keylime agent, once it has registered
	// values replace the placeholders of every page that the site follows.
	values map[string]string
}

// The Rust agent retries its registration, but the Python agent exits while the registrar restarts. Keylime's unit
// would then leave it down for two minutes.
const agentRetryDropIn = "[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestartSec=100ms\n"

// newContainerSite boots both hosts. Neither has Omen's packages yet.
func newContainerSite(t *testing.T, engine string) *containerSite {
	t.Helper()
	s := newContainerServer(t, engine)
	script := &scriptSite{keylimeEnv: s.keylimeEnv}
	script.addAgentHost()
	s.node = script.node
	s.node.WriteFile("/etc/systemd/system/keylime_agent.service.d/retry.conf", agentRetryDropIn)
	s.node.mustRun("systemctl daemon-reload")
	return s
}

// newContainerServer boots only the host "bao", and leaves the node to the caller.
func newContainerServer(t *testing.T, engine string) *containerSite {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools := must.Get(testnet.FindTools())(t)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	server := startServerFromImage(t, tools, "debian-containers.tar", private, buildKeylimeImage(t, tools)+":/opt/image.tar")
	s := &containerSite{keylimeEnv: &keylimeEnv{debianHost: server, tools: tools, sshKey: public}, engine: engine}
	s.values = map[string]string{"POLICY": "base", "docker": engine}
	logOnFailure(server)
	s.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(s.name)))
	s.WriteFile("/root/policy.json", runtimePolicy(t))
	s.mustRun("systemctl enable openbao.service network.service && systemctl disable nginx.service")
	s.startEngine(engine)
	s.mustRun("sh -c '" + importImagesScript + "' " + engine)
	s.mustRun("dpkg --install openbao-plugin-auth-tpm_*.deb")
	return s
}

// startEngine makes an engine usable on a host from debian-containers.tar.
func (h *debianHost) startEngine(engine string) {
	h.t.Helper()
	h.WriteFile("/usr/local/bin/nested-runtime", nestedRuntime)
	h.WriteFile("/etc/docker/daemon.json", nestedDockerConfig)
	h.WriteFile("/etc/containers/containers.conf", nestedPodmanConfig)
	h.WriteFile("/etc/containers/systemd/container.d/nested.conf", nestedQuadletConfig)
	h.mustRun("chmod +x /usr/local/bin/nested-runtime && echo 'export PODMAN_IGNORE_CGROUPSV1_WARNING=1' >>.profile")
	if engine == "docker" {
		h.mustRun("systemctl restart docker.service")
	} else {
		// Docker has already started, and its firewall policy would drop connections to Podman's published ports.
		h.mustRun("systemctl disable --now docker.socket docker.service containerd.service && iptables --policy FORWARD ACCEPT")
	}
}

func (s *containerSite) installOmen() {
	s.t.Helper()
	s.follow("docs/reference/keylime-images.md#install-omen-on-the-containers-host")
	s.pollFaster()
}

// buildKeylimeImage returns the path of a root file system archive with Keylime's programs and stock
// configuration.
func buildKeylimeImage(t *testing.T, tools testnet.Tools) string {
	t.Helper()
	dir := t.TempDir()
	root := filepath.Join(dir, "root")
	archive := filepath.Join(dir, "image.tar")
	must.OK(t, debian.Root(root).Unpack(t.Context(), tools.Module, "debian-root.tar"))
	nstest.Run(t, "sh", "-ec", `mkdir -p "$0$1"
		cp -a "$1/." "$0$1"
		ln -s "$1"/bin/keylime* "$0/usr/bin/"
		install -D -m 0600 -t "$0/etc/keylime" "$1"/share/keylime/*.conf
		tar -C "$0" -cf "$2" .
		rm -r "$0"`, root, tools.Venv, archive)
	return archive
}

// follow runs a section of the manual.
func (s *containerSite) follow(path string, sections ...string) {
	s.t.Helper()
	s.values["UUID"] = s.uuid
	s.runPage(s.node, page{path: path, sections: sections, values: s.values})
}

// waitForServers waits until both servers respond. A published port opens before its server does.
func (s *containerSite) waitForServers() {
	s.t.Helper()
	s.waitForSuccess(serversRespondCommand)
}

const serversRespondCommand = "curl -sSk --max-time 5 https://127.0.0.1:8881/version && curl -sSk --max-time 5 https://127.0.0.1:8891/version"

// servedSerials returns the serial numbers of the certificates that the verifier and the registrar present.
func (s *containerSite) servedSerials() []string {
	s.t.Helper()
	return strings.Fields(s.mustRun("for port in 8881 8891; do " +
		"openssl s_client -connect 127.0.0.1:$port </dev/null 2>/dev/null | openssl x509 -noout -serial || exit; done"))
}

// wantNewCertificates checks that both servers present other certificates than before, which are the
// installed certificates, and that attestation continues.
func (s *containerSite) wantNewCertificates(before []string) {
	s.t.Helper()
	for i, serial := range s.servedSerials() {
		if serial == before[i] {
			s.t.Errorf("a server still presents the certificate with %s", serial)
		}
	}
	s.expect(0, "omen-agent verify")
	s.waitForAttestations(s.uuid)
	s.waitForNoProblems()
}

func (s *containerSite) renew() {
	s.t.Helper()
	before := s.servedSerials()
	s.expect(0, "time omen renew bao")
	s.wantNewCertificates(before)
}

// rebootWithSealedKeys shuts the server down and boots it. The keys must come from the TPM, because
// OpenBao stays sealed until attestation has resumed.
func (s *containerSite) rebootWithSealedKeys() {
	s.t.Helper()
	s.expect(0, "realpath /etc/keylime/certs/{verifier,registrar}.key", "^/run/.*/verifier.key$", "^/run/.*/registrar.key$")
	s.mustRun("systemd-run --no-block systemctl poweroff")
	s.pollSlowly("true", func(_ string, ok bool) bool { return !ok })
	must.Get(tpm2.Shutdown{ShutdownType: tpm2.TPMSUClear}.Execute(s.tpm))(s.t)
	s.cutPowerAndBoot()

	s.waitForOutput("systemctl is-active "+serverUnits, `\Aactive\nactive$`)
	s.waitForAttestations(s.uuid)
	s.expect(2, "bao status", "Sealed +true")
	s.unseal()
	if token := s.values["ROOT_TOKEN"]; token != "" { // omen-setup keeps root's login only until a reboot
		s.expect(1, "omen status", "bao login")
		s.waitForSuccess("bao login -no-print " + token)
	}
	s.waitForNoProblems()
}

// cutPowerAndBoot returns as soon as the server can run commands, long before its boot has finished.
func (s *containerSite) cutPowerAndBoot() {
	s.t.Helper()
	must.OK(s.t, s.PowerOff())
	must.OK(s.t, s.tpm.Reboot())
	must.OK(s.t, s.StartBoot())
	wait.ForSuccess(s.t, time.Minute, func(context.Context) error { return s.FindLeader() })
}

func (s *containerSite) unseal() {
	s.t.Helper()
	s.waitForSuccess("bao operator unseal " + s.unsealKey)
}

// wantVariableNamed checks that a renewal refuses to start, and that Omen names the variable in the
// verifier's container that overrides a TLS setting.
func (s *containerSite) wantVariableNamed(variable string) {
	s.t.Helper()
	const invocations = "systemctl show --value --property=InvocationID " + serverUnits
	message := "environment variable " + variable + ": setting is overridden"
	s.waitForServers()
	before := s.mustRun(invocations)
	s.expect(0, "! omen-agent verify", message)
	s.expect(0, "! omen-agent renew", message)
	if s.mustRun(invocations) != before {
		s.t.Error("the refused renewal restarted a server")
	}
	s.expect(0, "cat /run/keylime_verifier.env", `\A`+variable+`=\s*\z`)
}

// attestNewSite follows the Keylime guide until the verifier attests the node.
func (s *containerSite) attestNewSite() {
	s.t.Helper()
	s.follow("docs/keylime.md#set-up-keylime-with-omen", "1. Create the CAs", "2. Describe your hosts", "3. Apply the file")
	s.uuid = s.mustRun(verifierAgentCommand + " | grep -oE '[0-9a-f-]{36,}'")
	s.waitForAttestations(s.uuid)
	s.expect(0, "omen-agent verify")
	s.waitForNoProblems()
}

// hostAgentConfig is the configuration of a Keylime agent on the servers' own host.
const hostAgentConfig = "[agent]\nuuid = \"hash_ek\"\nregistrar_ip = \"10.99.0.2\"\n"

// startNewDeployment follows the containers page on a host that already has files in /etc/keylime.
func (s *containerSite) startNewDeployment(link string) {
	s.t.Helper()
	s.WriteFile("/etc/keylime/agent.conf", hostAgentConfig)
	s.mustRun("{ tar -xOf /opt/image.tar ./etc/keylime/logging.conf; echo '# edited'; } >/etc/keylime/logging.conf && sha256sum /etc/keylime/* >site.sha256")
	s.installOmen()
	s.follow(link)
	s.waitForServers() // a server ignores stop signals until it has started its workers
	s.expect(0, "sha256sum --check --quiet site.sha256")
}
