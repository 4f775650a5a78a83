// SPDX-License-Identifier: Apache-2.0

//go:build vm

package quickstart

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

const (
	kernelIMALog = "/sys/kernel/security/ima/ascii_runtime_measurements"

	keylimeGuide    = "docs/keylime.md#set-up-keylime-with-omen"
	quarantineGuide = "docs/keylime.md#quarantine-hosts-that-fail-keylime-attestation"
	updateGuide     = "docs/keylime.md#update-hosts-that-have-a-runtime-policy"
)

// A site is a server with OpenBao and Keylime, and the guest that it attests.
type site struct {
	*keylimeEnv
	guest *guest
	uuid  string // of the guest's Keylime agent
}

// TestMachineLife follows the manual on a machine whose kernel measures what it runs. With automatic
// quarantine and boot = "signed", the machine must stay attested through ordinary events. It must be
// refused for an edited command line, and quarantined for running an unknown program. Each step builds
// on the steps before it.
func TestMachineLife(t *testing.T) {
	s := &site{keylimeEnv: newKeylimeEnvWithoutAgent(t)}
	s.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(s.name)))
	s.mustRun("systemctl enable network.service openbao.service")
	s.serveUpdates()
	s.useOlderAgentPackage()
	s.guest = s.addGuest("node1")
	if s.guest.emulated { // a quote every two seconds would take half of its time
		s.WriteFile("/etc/keylime/verifier.conf.d/10-slow.conf", "[verifier]\nquote_interval = 6\n")
	}

	for _, step := range []struct {
		name string
		run  func()
	}{
		{"the setup", s.setUp},
		{"a renewal", s.withoutReset(s.renew)},
		{"a reboot", s.guest.reboot},
		{"a power cut of the whole site", s.cutAndRestorePower},
		{"an upgrade of omen-agent", s.withoutReset(s.upgradeAgent)},
		{"an upgrade of packages", s.withoutReset(s.upgradePackages)},
		{"a new kernel", s.installKernel},
		{"a dbx update", s.updateDBX},
		{"an edited command line", s.editCommandLine},
	} {
		start := time.Now()
		step.run()
		s.wantAttested()
		t.Logf("attested after %s (%s)", step.name, time.Since(start).Round(time.Second))
	}
	s.wantNotQuarantined(s.node())
	s.waitForNoProblems()
	s.runUnknownProgram()
}

func (s *site) node() keylimeNode { return keylimeNode{s.guest.debianHost} }

// follow runs sections of a page of the manual.
func (s *site) follow(path string, sections ...string) {
	s.t.Helper()
	s.runPage(s.node(), page{path: path, sections: sections, events: map[string]func(*pageRun){
		"reboot":    func(*pageRun) { s.guest.reboot() },
		"violation": func(*pageRun) { s.waitForHostState(s.node(), "quarantined") },
	}})
}

// wantAttested checks that the verifier accepts new quotes, and that Omen agrees. A host that is
// active has never been quarantined, because the test never enables a host.
func (s *site) wantAttested() {
	s.t.Helper()
	s.wantNoViolation() // fails sooner than the next line, and names the file
	s.waitForAttestations(s.uuid)
	s.waitForKeylimeState(s.node(), "attested")
	s.wantNoViolation()
	s.runAndMatch("0", "omen host node1", `^node1 +active`, `policy "base"`)
}

// loggedViolations returns the verifier's log lines about files that the policy does not allow.
func (s *site) loggedViolations() string {
	s.t.Helper()
	return s.mustRun(`set -o pipefail; journalctl --output=cat --unit=keylime_verifier | sed -n '/not found in allowlist\|Hashes for file\|IMA ERRORS/p'`)
}

func (s *site) wantNoViolation() {
	s.t.Helper()
	if violations := s.loggedViolations(); violations != "" {
		s.t.Fatalf("the guest has violated its policy:\n%s", violations)
	}
}

// withoutReset wraps a step during which the Keylime agent must not be added to the verifier again.
func (s *site) withoutReset(step func()) func() {
	const countAdditions = "journalctl --output=cat --unit=keylime_verifier | grep -c 'response for adding agent'"
	return func() {
		before := s.mustRun(countAdditions)
		step()
		s.wantAttested()
		if after := s.mustRun(countAdditions); after != before {
			s.t.Errorf("attestation was reset: the agent had been added %s times, and now %s times", before, after)
		}
	}
}

// change runs a step, and checks that it changes the output of a command on the guest.
func (s *site) change(command string, step func()) {
	s.t.Helper()
	before := s.guest.mustRun(command)
	step()
	if s.guest.mustRun(command) == before {
		s.t.Fatalf("%s still prints %s", command, before)
	}
}

func (s *site) setUp() {
	s.follow(keylimeGuide, "1. Create the CAs", "2. Describe your hosts", "3. Apply the file")
	s.uuid = s.runAndMatch("0", "omen host node1", `agent ([0-9a-f]{64})`)
	// The kernel accepts one policy for each boot, so the hint's command runs only in step 4 of the guide.
	s.guest.runAndMatch("0", "omen-agent doctor --check keylime-ima --json", "IMA measures no programs", `install -D [^"]+`)
	s.mustRun(`sed -i '/^\[host.node1\]/a boot = "signed"' fleet.toml`)
	s.runAndMatch("0", "omen apply --yes", `signer "Debian Secure Boot CA"`)
	s.runAndMatch("0", "omen host node1", `kernel command line "root=UUID=`+rootUUID)
	// Frequent polls make the test stricter, because Omen quarantines a host sooner.
	s.pollFaster()
	s.follow(quarantineGuide, "Turn on automatic quarantine")
	s.follow(keylimeGuide, "4. Measure programs", "5. Add a runtime policy", "6. Check whether a host is attested")
}

func (s *site) renew() {
	s.change("sha256sum /etc/keylime/certs/agent.crt", func() { s.guest.mustRun("omen-agent renew") })
	s.mustRun("omen-agent renew")
	s.guest.runAndMatch("0", "omen-agent doctor --check keylime-ima --json", "IMA measures programs, and none of")
}

// cutAndRestorePower stops both machines without TPM2_Shutdown. Omen must restore attestation by itself.
func (s *site) cutAndRestorePower() {
	// A chip can lose an hour of its clock, but swtpm loses less than a slow boot takes. So advance
	// the clock by an hour that the TPM's saved state does not have.
	saved := must.Get(s.guest.tpmState.CloneTo(s.t.TempDir()))(s.t)
	clock := s.guest.runAndMatch("0", "tpm2_readclock", `^ +clock: (\d+)`)
	s.guest.mustRun(fmt.Sprintf("tpm2_setclock $((%s + %d))", clock, time.Hour.Milliseconds()))
	s.waitForAttestations(s.uuid)

	// The verifier starts last. Otherwise it could give up on a slow guest, and would never see that
	// the TPM's clock has gone back. The guest's Keylime agent listens only after it has registered.
	s.mustRun("systemctl disable keylime_verifier.service")
	must.OK(s.t, s.PowerOff())
	s.guest.cutPower()
	s.guest.tpmState = saved
	must.OK(s.t, s.tpm.Reboot())

	s.guest.powerOn()
	s.guest.waitForBoot()
	s.boot()
	s.waitForSuccess("bao operator unseal " + s.unsealKey)
	s.waitForSuccess(fmt.Sprintf("bash -c ': </dev/tcp/%s/9002'", hostAddress(s.guest.name)))
	s.mustRun("systemctl enable --now keylime_verifier.service")
	s.waitForOutput("journalctl --boot --output=cat --unit=omen-agent", "lost power")
}

// upgradeAgent first declines the plan, and runs the command from its warning.
func (s *site) upgradeAgent() {
	s.useCurrentAgentPackage()
	command := s.runAndMatch("0", "{ ! echo n | script -qec 'omen apply --package omen-agent_*_amd64.deb' /dev/null; }", `^ +(omen runtime-policy add base \S+)`)
	s.runAndMatch("0", command, `added [1-9]`)
	s.change("grep -c ' /usr/bin/omen-agent' "+kernelIMALog, func() { s.follow(updateGuide, "Upgrade omen-agent") })
}

func (s *site) upgradePackages() {
	const countUpgrades = "grep -c ' upgrade ' /var/log/dpkg.log"
	before := s.guest.mustRun(countUpgrades)
	s.follow(updateGuide, "Update packages")
	s.guest.mustRun("[ $(($(" + countUpgrades + ") - " + before + ")) -ge 3 ]")
}

func (s *site) installKernel() {
	s.change("uname -r", func() {
		s.follow(updateGuide, "Install a new kernel")
		s.wantAttested() // the reboot clears the measurements of the installation
		s.guest.reboot()
	})
	s.guest.mustRun("omen-agent report")
	s.wantBootAccepted(`the kernel \(PCR 4\)`)
}

func (s *site) wantBootAccepted(change string) {
	s.t.Helper()
	s.runAndMatch("0", "omen host node1", `^boot policy +signed$`, `^boot +as expected`, change)
	s.guest.waitForSuccess("omen-agent verify")
}

// updateDBX changes PCR 7, so the guest cannot unseal its key and must get a new certificate by itself.
func (s *site) updateDBX() {
	s.change("sha256sum /etc/keylime/certs/agent.crt", func() {
		s.guest.shutDown()
		s.guest.changeDBX()
		s.guest.powerOn()
		s.guest.waitForBoot()
		s.waitForAttestations(s.uuid)
	})
	s.wantBootAccepted("dbx differs")
}

// editCommandLine adds an option that opens a root shell on a console. It then accepts the option
// with the line that omen prints.
func (s *site) editCommandLine() {
	s.guest.mustRun(`sed -i '/^\s*linux\s/s/$/ systemd.debug_shell/' /boot/grub/grub.cfg`)
	s.guest.reboot()
	s.guest.runAndMatch("3", "omen-agent report", "boot-policy")
	line := s.runAndMatch("0", "omen host node1", `^boot +REFUSED`, `kernel command line: added "systemd.debug_shell"$`, `(boot_options = .*)`)
	s.mustRun(`sed -i '/^\[host.node1\]/a ` + line + `' fleet.toml && omen apply --yes`)
	s.guest.mustRun("omen-agent report")
}

// runUnknownProgram runs a program as an unprivileged user, in the directory that mkinitramfs uses
// by default. The policy must not exclude that directory.
func (s *site) runUnknownProgram() {
	const program = "/var/tmp/mkinitramfs_abc123/scripts/init-top/miner"
	s.guest.mustRun("setpriv --reuid=nobody sh -ec 'install -D /usr/bin/true $0; echo >>$0; $0' " + program)
	s.waitForViolation(s.uuid)
	if violations := s.loggedViolations(); !strings.Contains(violations, program) {
		s.t.Errorf("the verifier's log does not name %s:\n%s", program, violations)
	}
	s.follow(quarantineGuide, "Find out why a host was quarantined")
	s.guest.runAndMatch("3", "omen-agent renew", "refused")
}
