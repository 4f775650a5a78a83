// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"strings"
	"testing"
)

const (
	ansibleGuide     = "docs/hosts.md#add-hosts-with-ansible"
	virtualRootsFlag = "--virtual-roots vendor.pem"

	playbookCommand        = "ANSIBLE_PIPELINING=1 ansible-playbook -i inventory omen.yml "
	playbookFailureCode    = "2" // exit code of ansible-playbook
	changedRecapPattern    = `^web3 +: ok=\d+ +changed=[1-9]`
	unchangedRecapPattern  = `^web3 +: ok=\d+ +changed=0 `
	approvalMessagePattern = `Run 'omen approve web3' and enter the code ([0-9a-f-]+)`

	otherKeyFlag     = "-e omen_agent_signing_key=other.asc"
	trustProfileFlag = `-e '{"omen_agent_profiles": ["nginx", "trust"]}'`
)

// newAnsibleHost boots web3, and follows the guide until it has written the playbook.
func (e *automationEnv) newAnsibleHost() *debianHost {
	e.t.Helper()
	e.bao.mustRun("cp omen-agent_*_amd64.deb omen-agent.deb && cp /var/www/omen/current/rpm/omen-agent-*.x86_64.rpm omen-agent.rpm")
	host := e.newHost("web3")
	host.writePrivateFile("/root/.ssh/authorized_keys", e.sshKey)
	host.boot()
	e.bao.mustRun("ssh-keyscan -t ed25519 web3 >.ssh/known_hosts")
	e.bao.WriteFile("/root/inventory", "[web]\nweb3\n")
	e.follow(ansibleGuide, []string{"1. Write the playbook"})
	return host
}

// useRepository replaces the package file in the playbook with the repository, as the guide describes.
func (e *automationEnv) useRepository() {
	e.t.Helper()
	e.bao.mustRun(`sed -i 's|^\( *\)omen_agent_package: .*|\1omen_agent_repository: https://packages.example.test/omen/current\n\1omen_agent_signing_key: omen.asc|' omen.yml`)
}

// runPlaybook runs the playbook and checks that it succeeds and that its output matches each
// pattern. It returns the last submatch of the last pattern.
func (e *automationEnv) runPlaybook(flags string, patterns ...string) string {
	e.t.Helper()
	return e.bao.runAndMatch("0", playbookCommand+flags, patterns...)
}

// wantPlaybookFailure runs the playbook and checks that it fails in the given task of the role,
// with an error that matches pattern.
func (e *automationEnv) wantPlaybookFailure(flags, task, pattern string) {
	e.t.Helper()
	e.bao.runAndMatch(playbookFailureCode, playbookCommand+flags, `^TASK \[omen_agent : `+task+`\] \**\nfatal: (?s:.*)`+pattern)
}

func TestAnsibleRoleJoinIsIdempotent(t *testing.T) {
	e := newAutomationEnv(t, virtualRootsFlag)
	host := e.newAnsibleHost()

	e.runPlaybook("--check", changedRecapPattern)
	host.mustRun("test ! -e /etc/apt/sources.list.d/omen.list && test ! -e /usr/bin/omen-agent")

	e.follow(ansibleGuide, []string{"2. Run the playbook"})
	code := e.placeholders["CODE"]
	const invocationIDCommand = "systemctl show --property=InvocationID omen-agent-join"
	invocationID := host.mustRun(invocationIDCommand)
	e.runPlaybook("", unchangedRecapPattern, code)
	if host.mustRun(invocationIDCommand) != invocationID {
		t.Error("the second run restarted omen-agent-join.service")
	}

	e.approve(host, code)
	host.mustRun("omen-agent verify")
	first := e.servedSerial(host)
	e.runPlaybook("", unchangedRecapPattern)
	if e.servedSerial(host) != first {
		t.Error("a run without changes replaced the certificate")
	}

	host.mustRun("omen-agent renew")
	if e.servedSerial(host) == first {
		t.Error("nginx serves the old certificate after omen-agent renew")
	}
	e.runPlaybook("", unchangedRecapPattern)
	e.runPlaybook("--check", unchangedRecapPattern)

	const curlCommand = "curl --silent --resolve web3.example.test:443:127.0.0.1 https://web3.example.test"
	e.runPlaybook("--check "+trustProfileFlag, changedRecapPattern)
	host.runAndMatch("60", curlCommand)
	e.runPlaybook(trustProfileFlag, `Run omen-agent join\] \**\nchanged`)
	host.runAndMatch("0", curlCommand)
	e.runPlaybook(trustProfileFlag, unchangedRecapPattern)

	const settingsFlag = `-e '{"omen_agent_settings": "alarm.command = [\"/bin/true\"]"}'`
	e.runPlaybook(settingsFlag, changedRecapPattern)
	host.mustRun("grep /bin/true /etc/omen-agent/agent.toml")
	host.runAndMatch("0", "stat --format=%a /etc/omen-agent/{agent.toml,ansible-join-arguments}", `\A600\s+600\s*\z`)
	host.runAndMatch("1", "journalctl | grep 'ansible.*alarm[.]command'")
	e.runPlaybook(settingsFlag, unchangedRecapPattern)

	e.runPlaybook("-v -e omen_agent_force=true "+settingsFlag, `"--prune", "--force", "--"`)
	e.runPlaybook("-v -e omen_agent_force=false "+settingsFlag, `"--prune", "--"`)
}

func TestAnsibleRoleReportsFailures(t *testing.T) {
	e := newAutomationEnv(t, "")
	host := e.newAnsibleHost()
	e.wantPlaybookFailure("-e omen_agent_repository=https://packages.example.test", "Check the source of the package", "Set either")
	e.useRepository()

	e.bao.mustRun("{ cat omen.asc; gpg --armor --export-secret-keys omen@example.test; } >both.asc")
	e.wantPlaybookFailure("-e omen_agent_signing_key=both.asc", "Check the signing key", "only an ASCII-armored public key")
	e.wantPlaybookFailure(otherKeyFlag, "Install the package", "Failed to update apt cache")
	host.mustRun("test ! -e /usr/bin/omen-agent")

	const join, login = "Run omen-agent join", "Check that OpenBao still accepts the host"
	e.wantPlaybookFailure("", join, `"rc": 3.*ek-certificate`)
	e.bao.mustRun("omen init --yes " + virtualRootsFlag)
	e.wantPlaybookFailure("-e omen_agent_join_hash="+strings.Repeat("0", 64), join, `"rc": [1-4]`)
	e.wantPlaybookFailure("-e omen_agent_server=https://bao.example.test:8299", join, `"rc": 4`)

	// Running the role with new arguments replaces the join that is waiting for approval.
	e.runPlaybook("", approvalMessagePattern)
	code := e.runPlaybook(trustProfileFlag, changedRecapPattern, approvalMessagePattern)
	host.mustRun("grep trust /etc/omen-agent/waiting.json")

	// If nginx does not use the certificate, the role prints a message but does not fail.
	host.mustRun("rm /etc/nginx/conf.d/site.conf && systemctl restart nginx")
	e.approve(host, code)
	e.runPlaybook(trustProfileFlag, unchangedRecapPattern, "ssl_certificate")

	e.bao.mustRun("omen quarantine web3 --yes")
	e.wantPlaybookFailure(trustProfileFlag, login, `"rc": 3`)
	e.bao.mustRun("systemctl stop openbao")
	e.wantPlaybookFailure(trustProfileFlag, login, `"rc": 4`)
}

// signRPMsScript signs the RPM packages. That changes their checksums, so it then signs new repository
// metadata too.
const signRPMsScript = `set -e
cd /var/www/omen/current/rpm
rpmsign --define '_gpg_name omen@example.test' --define '__gpg /usr/bin/gpg' --addsign omen-agent-*.rpm
rm -r repodata
createrepo_c .
gpg --local-user omen@example.test --armor --detach-sign repodata/repomd.xml`

// releaseSpec describes an empty RPM package. It provides dependencies such as systemd, which the
// host has installed only as Debian packages.
const releaseSpec = `Name: test-release
Version: 9
Release: 1
Summary: Base system
License: Apache-2.0
BuildArch: noarch
Provides: systemd, /bin/sh, system-release, system-release(releasever) = 9
%description
%files
`

// TestAnsibleRoleInstallsWithDNF uses Debian's dnf on a host that is disguised as Rocky Linux. It
// enrols the host by its TPM ID instead of approving it.
func TestAnsibleRoleInstallsWithDNF(t *testing.T) {
	e := newAutomationEnv(t, virtualRootsFlag)
	e.bao.mustRun(signRPMsScript)
	host := e.newAnsibleHost()
	host.WriteFile("/root/release.spec", releaseSpec)
	host.mustRun("rpmbuild -bb release.spec && rpm --install rpmbuild/RPMS/noarch/*.rpm")
	host.mustRun("rm /etc/os-release /etc/debian_version && mkdir -p /etc/pki/rpm-gpg /etc/yum.repos.d")
	host.WriteFile("/etc/os-release", "ID=rocky\nNAME=\"Rocky Linux\"\nVERSION_ID=9.0\n")
	host.WriteFile("/etc/redhat-release", "Rocky Linux release 9.0\n")
	e.bao.WriteFile("/root/host_vars/web3.yml", "ansible_python_interpreter: /usr/bin/python3\n")

	e.runPlaybook("-e omen_agent_package=omen-agent.rpm", changedRecapPattern, approvalMessagePattern)
	host.mustRun("systemctl stop omen-agent-join.service && rpm --erase omen-agent && rm -f /etc/omen-agent/waiting.json")

	e.useRepository()
	e.runPlaybook("--check", changedRecapPattern)
	e.wantPlaybookFailure(otherKeyFlag, "Install the package", "GPG signature")
	code := e.runPlaybook("", changedRecapPattern, approvalMessagePattern)
	host.mustRun("rpm --query omen-agent")
	e.runPlaybook("", unchangedRecapPattern, code)
	e.follow(ansibleGuide, []string{"Skip the approval codes"})
	e.waitUntilJoined(host)
	e.servedSerial(host)
	e.runPlaybook("", unchangedRecapPattern)
}
