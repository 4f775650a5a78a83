// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/releases"
	"funlab.casa/omen/internal/testutil/testnet"
)

// usedFleet takes the TPM ID of web4, which has no SSH.
const usedFleet = `server = "https://bao.example.test:8200"

[host.bao]
verifier  = ["bao.example.test"]
registrar = ["bao.example.test"]
tenant    = ["bao.example.test"]

[host.node1]
agent  = ["node1.example.test"]
attest = "base"

[host.web3]
login_key = true
secrets   = ["shop"]

[host.web3.nginx]
names          = ["web3.example.test"]
service.unit   = "nginx.service"
service.reload = ["/usr/local/bin/after-renewal"]

[host.web4]
tpm   = "%s"
nginx = ["web4.example.test"]
`

const usedHook = "#!/bin/sh\nset -e\nsystemctl reload-or-restart nginx.service\necho renewed >>/var/log/renewals.log\n"

// A usedSite was set up with the previous release, whose packages are in /root/old.
type usedSite struct {
	*keylimeEnv
	node       keylimeNode
	web3, web4 *debianHost
	uuid       string
}

// TestUpgradeOfUsedSite follows the upgrade guide, renews, reboots, and follows the downgrade. No host may
// lose its attestation, its secret or its service.
func TestUpgradeOfUsedSite(t *testing.T) {
	s := newUsedSite(t)
	oldVersion := strings.TrimPrefix(s.mustRun("omen version"), "omen ")
	follow := func(link string, sections ...string) {
		t.Helper()
		runPage(t, s.tools.Module, page{path: link, sections: sections, values: map[string]string{"OLD_VERSION": oldVersion}}, s.debianHost, s.web3)
	}
	s.wantInService()

	follow("docs/upgrade.md#upgrade-omen", "1. Install the packages on every OpenBao node", "2. Switch OpenBao to the new plugin")
	s.wantServing()
	s.expect(10, "omen status", "^node1 .* a quote without PCR 10", "^3 of 4 hosts are healthy") // as the changelog says
	follow("docs/upgrade.md#upgrade-omen", "3. Upgrade the hosts")
	s.web4.mustRun("apt-get -qq install ./packages/omen-agent_*_amd64.deb")
	s.node.measureInstalled("/usr/bin/omen-agent")
	follow("docs/upgrade.md#upgrade-omen", "4. Check the result")
	s.waitForSuccess("omen hosts --wide >hosts && ! grep -F " + oldVersion + " hosts")
	s.wantInService()

	hookRuns := s.web3.mustRun("wc -l </var/log/renewals.log")
	s.mustRun("omen renew bao && omen renew node1 web3")
	s.web4.mustRun("omen-agent renew")
	s.web3.expect(0, "[ $(wc -l </var/log/renewals.log) -gt "+hookRuns+" ]")
	s.wantInService()

	s.reboot()
	s.wantInService()

	s.mustRun("omen apply --yes bao node1 --package old/omen-agent_*_amd64.deb")
	s.web4.mustRun("apt-get -qq --allow-downgrades install ./old/omen-agent_*_amd64.deb")
	follow("docs/upgrade.md#downgrade")
	s.mustRun("omen renew bao && omen renew node1")
	s.web4.mustRun("omen-agent renew")
	s.wantInService()
}

func newUsedSite(t *testing.T) *usedSite {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools := must.Get(testnet.FindTools())(t)
	old := releasedPackages(t, tools, releases.Previous) + ":/root/old"
	createBridge(t)
	private, public := newSSHKeyPair(t)
	s := &usedSite{keylimeEnv: &keylimeEnv{debianHost: startServer(t, tools, private, tools.Venv, old), tools: tools, sshKey: public}}
	logOnFailure(s.debianHost)
	must.OK(t, s.RootFS().InstallKeylime(tools.Venv))
	s.mustRun("systemd-sysusers; systemd-tmpfiles --create keylime.conf; systemctl daemon-reload; ln -s " + tools.Venv + "/bin/keylime-policy /usr/bin/")
	s.mustRun("dpkg --install old/*.deb && systemctl enable openbao.service && systemctl disable nginx.service")
	s.pollFaster()

	script := &scriptSite{keylimeEnv: s.keylimeEnv}
	script.addAgentHost()
	s.node = script.node
	s.node.WriteFile("/etc/systemd/system/keylime_agent.service.d/retry.conf", agentRetryDropIn)
	s.web3 = startWebHost(t, tools, "web3", public)
	s.web3.WriteFile("/usr/local/bin/after-renewal", usedHook)
	s.web3.mustRun("chmod +x /usr/local/bin/after-renewal && touch /var/log/renewals.log")
	s.web4 = newHost(t, tools, "web4", old)
	s.web4.boot()
	for _, h := range []*debianHost{s.debianHost, s.web3, s.web4} {
		h.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(h.name)))
		h.mustRun("systemctl enable network.service")
	}

	tpmID := s.web4.mustRun("dpkg --install old/omen-agent_*.deb >/dev/null 2>&1 && omen-agent identity | grep -om1 'sha256-[0-9a-f]*'")
	s.WriteFile("/root/fleet.toml", fmt.Sprintf(usedFleet, tpmID))
	s.WriteFile("/mnt/image/usr/bin/true", fileContent("/usr/bin/true"))
	s.mustRun("chmod +x /mnt/image/usr/bin/true && ssh-keyscan -t ed25519 web3 >>.ssh/known_hosts && omen init --yes --keylime --virtual-roots vendor.pem")
	s.waitForSuccess("bao secrets enable -path=kv kv-v2; bao kv put kv/hosts/web3/shop password=only-a-test")
	s.mustRun("omen apply --yes --package old/omen-agent_*.deb")
	s.web4.mustRun(s.mustRun("omen join-command nginx 2>/dev/null | grep -om1 'omen-agent join .*'"))
	s.mustRun("omen runtime-policy create base /mnt/image old/omen-agent_*.deb && omen apply --yes --wait 5m")
	s.node.measureInstalled("/usr/bin/omen-agent")
	s.uuid = s.mustRun(verifierAgentCommand + " | grep -oE '[0-9a-f-]{36,}'")
	return s
}

func (s *usedSite) wantInService() {
	s.t.Helper()
	s.wantServing()
	s.waitForNoProblems()
}

// wantServing checks from outside.
func (s *usedSite) wantServing() {
	s.t.Helper()
	s.waitForAttestations(s.uuid)
	s.waitForOutput("omen host node1", `attested by Keylime \(policy "base"\)`)
	s.web3.expect(0, "cat /run/omen-agent/secrets/shop/password", "^only-a-test$")
	for _, name := range []string{"web3", "web4"} {
		wantServed(s.t, s.mustRun("omen ca --pem"), name, name+".example.test")
	}
}

// reboot keeps node1 off until the verifier has given up on it, as in most real reboots.
func (s *usedSite) reboot() {
	s.node.powerOff()
	for _, h := range []*debianHost{s.debianHost, s.web3, s.web4} {
		must.OK(s.t, h.PowerOff())
		must.Get(tpm2.Shutdown{ShutdownType: tpm2.TPMSUClear}.Execute(h.tpm))(s.t)
		must.OK(s.t, h.tpm.Reboot())
		h.boot()
	}
	s.waitForSuccess("bao operator unseal " + s.unsealKey)
	s.waitForKeylimeState(s.node, "given-up")
	s.node.powerOn()
	s.node.measureInstalled("/usr/bin/omen-agent")
}
