// SPDX-License-Identifier: Apache-2.0

//go:build vm

package quickstart

import (
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// TestMachineLife follows the manual on a machine whose kernel measures what it runs. With automatic
// quarantine, require_attestation, a login key and boot = "signed", the machine must stay attested through ordinary
// events. It must be refused for an edited command line, and quarantined for running an unknown
// program. Each step builds on the steps before it.
func TestMachineLife(t *testing.T) {
	s := newSite(t, guestImage{name: "debian-12-secure-boot", secureBoot: true, files: map[string]string{"/etc/apt/sources.list": mirrorSource}})
	s.useOlderAgentPackage()
	s.stayAttested([]siteStep{
		{"the setup", s.setUp},
		{"a renewal", s.withoutReset(s.renew)},
		{"a reboot", s.rebootWithDelay},
		{"a power cut of the whole site", s.cutAndRestorePower},
		{"an upgrade of omen-agent", s.withoutReset(s.upgradeAgent)},
		{"an upgrade of packages", s.withoutReset(s.upgradePackages)},
		{"a new kernel", s.installKernel},
		{"a dbx update", s.updateDBX},
		{"an edited command line", s.editCommandLine},
	})
	s.wantNotQuarantined(s.node())
	s.waitForNoProblems()
	// The controller logs an alarm for any restriction, however short.
	s.runAndMatch("0", "bao read -format=json auth/tpm/keylime", `"limit": 7200`)
	s.mustRun("! journalctl --unit=omen-agent | grep 'OpenBao restricts'")
	s.refuseKeylimeUser()
	s.runUnknownProgram("/var/tmp/mkinitramfs_abc123/scripts/init-top/miner")
}

// rebootWithDelay installs the manual's delay, and reboots the guest. Later steps reboot a guest that has
// only just booted. Keylime's Rust agent sends no boot time, so without the delay, the verifier would
// continue the old IMA log, and fail the guest with ima.pcr_mismatch.
func (s *site) rebootWithDelay() {
	s.follow(quickRebootGuide)
	s.guest.reboot()
	s.guest.mustRun("systemctl is-active keylime-wait.service")
}

func (s *site) setUp() {
	s.enrolGuest("login_key = true")
	s.runAndMatch("0", "omen host node1", `^login key +required`)
	s.guest.runAndMatch("0", "omen-agent doctor --check keylime-ima --json", "IMA measures no programs", "Measure programs")
	s.mustRun(`sed -i '/^\[host.node1\]/a boot = "signed"' fleet.toml`)
	s.runAndMatch("0", "omen apply --yes", `signer "Debian Secure Boot CA"`)
	s.runAndMatch("0", "omen host node1", `kernel command line "root=UUID=`+rootUUID)
	// Frequent polls make the test stricter, because Omen quarantines a host sooner.
	s.pollFaster()
	s.follow(quarantineGuide, "Turn on automatic quarantine")
	s.follow(namedPolicyGuide, "Measure programs", "Add a runtime policy")
	s.follow(requirementGuide, "Turn on require_attestation")
}

// refuseKeylimeUser checks that root has never lacked the login key, and that the Keylime agent's user cannot
// log in. omen-agent stands in for an intruder's client, so it gets its own state, and readable copies
// of the event log and agent.toml.
func (s *site) refuseKeylimeUser() {
	s.mustRun("! journalctl --unit=openbao | grep 'without its login key'")
	const logIn = `unshare --mount sh -ec 'mount -t tmpfs -o mode=755,uid=$(id -u keylime) none $0; ` +
		`cat $1 >$0/log; chmod 644 $0/log; mount --bind $0/log $1; ` +
		`install -m 644 /etc/omen-agent/agent.toml $0/; mount --bind $0/agent.toml /etc/omen-agent/agent.toml; ` +
		`exec setpriv --reuid=keylime --regid=tss --clear-groups omen-agent login' /var/lib/omen-agent /sys/kernel/security/tpm0/binary_bios_measurements`
	s.guest.runAndMatch("3", logIn, "refused: login-key")
	s.waitForSuccess("journalctl --unit=openbao | grep 'without its login key'")
	s.guest.mustRun("omen-agent report")
	s.runAndMatch("10", "omen status", "an intruder in the group tss", "needs no repair")
}

func (s *site) renew() {
	// Under emulation, Keylime's Python agent can take longer to restart than the 62 seconds for which
	// the verifier retries. Seven retries take 254 seconds.
	const retriesDropIn = "/etc/keylime/verifier.conf.d/10-retries.conf"
	if s.guest.emulated {
		s.WriteFile(retriesDropIn, "[verifier]\nmax_retries = 7\n")
		s.mustRun("systemctl restart keylime_verifier.service")
		s.waitForAttestations(s.uuid)
	}
	s.change("sha256sum /etc/keylime/certs/agent.crt", func() { s.t.Log(s.guest.mustRun("omen-agent renew 2>&1")) })
	s.mustRun("rm -f " + retriesDropIn)
	s.mustRun("omen-agent renew") // restarts the verifier with its default retries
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

func (s *site) upgradeAgent() {
	s.useCurrentAgentPackage()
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
// in fleet.toml.
func (s *site) editCommandLine() {
	s.guest.mustRun(`sed -i '/^\s*linux\s/s/$/ systemd.debug_shell/' /boot/grub/grub.cfg`)
	s.guest.reboot()
	s.guest.runAndMatch("3", "omen-agent report", "boot-policy")
	s.runAndMatch("0", "omen host node1", `^boot +REFUSED`, `kernel command line: added "systemd.debug_shell"$`)
	s.mustRun(`sed -i '/^\[host.node1\]/a boot_options = ["systemd.debug_shell"]' fleet.toml && omen apply --yes`)
	s.guest.mustRun("omen-agent report")
}
