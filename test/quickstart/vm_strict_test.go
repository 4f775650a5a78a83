// SPDX-License-Identifier: Apache-2.0

//go:build vm

package quickstart

import "testing"

const (
	signingGuide = "docs/reference/runtime-policies.md#sign-the-ima-policy"
	hookGuide    = "docs/certificates.md#run-a-script-after-each-renewal-deploy-hook"
)

// strictImage returns Debian 13 with the traits of RHEL that matter to attestation: dracut, a crash
// kernel, and a kernel that demands a signed IMA policy.
func strictImage() guestImage {
	return guestImage{
		name:          "debian-13-secure-boot",
		secureBoot:    true,
		kernelOptions: "ima_policy=secure_boot crashkernel=128M",
		units:         []string{"kdump.service"},
		files: map[string]string{
			"/etc/systemd/system/kdump.service": "[Service]\nType=oneshot\nExecStart=/usr/sbin/kexec -s -p /boot/vmlinuz-%v --initrd=/boot/initrd.img-%v\n" +
				"[Install]\nWantedBy=multi-user.target\n",
			// Until a policy is loaded, ima_policy=secure_boot also demands IMA signatures on module
			// files, which RHEL does not. If kmod decompresses a module itself, the kernel checks only
			// the module's own signature.
			"/etc/systemd/system/systemd-modules-load.service.d/decompress.conf": "[Service]\nBindReadOnlyPaths=/dev/null:/sys/module/compression\n",
			"/etc/modules-load.d/network.conf":                                   "efivarfs\nvirtio_net\n",

			"/etc/nginx/conf.d/site.conf": nginxSiteConfig,
			"/etc/apt/sources.list":       mirrorSource,
		},
	}
}

// TestStrictServerLife follows the manual on a server that is as strict as RHEL. The server must boot even
// if its kernel refuses the IMA policy, and must stay attested with automatic quarantine on.
func TestStrictServerLife(t *testing.T) {
	s := newSite(t, strictImage())
	s.stayAttested([]siteStep{
		{"the setup", s.setUpWithSignedPolicy},
		{"a deploy hook", s.withoutReset(s.addDeployHook)},
		{"the daily cron jobs", s.withoutReset(s.runCronJobs)},
		{"an update with a new kernel", s.updateWithDracut},
	})
	s.wantNotQuarantined(s.node())
	s.waitForNoProblems()
	s.runUnknownProgram("/var/tmp/dracut.abc123/initramfs/miner")
}

func (s *site) setUpWithSignedPolicy() {
	const doctor = "omen-agent doctor --check keylime-ima --json"
	s.enrolGuest()
	s.follow(namedPolicyGuide, "Measure programs")
	s.guest.runAndMatch("0", doctor, "installed, but has not been loaded", "Sign the IMA policy")
	s.guest.runAndMatch("3", "systemctl status --no-pager omen-ima-policy.service", "Active: failed")

	s.follow(signingGuide)
	s.guest.runAndMatch("0", doctor, "IMA measures programs, and none of")
	s.wantCrashKernelMeasured()

	s.pollFaster()
	s.follow(quarantineGuide, "Turn on automatic quarantine")
	s.follow(namedPolicyGuide, "Add a runtime policy")
}

func (s *site) wantCrashKernelMeasured() {
	s.t.Helper()
	s.guest.runAndMatch("0", "cat /sys/kernel/kexec_crash_loaded", "^1$")
	s.guest.runAndMatch("0", "cat "+kernelIMALog, "memfd:kernel|/boot/vmlinuz")
}

// addDeployHook allows the script of the guide to services, and then follows that guide.
func (s *site) addDeployHook() {
	s.mustRun(`sed -i '/^\[host.node1\]/a nginx = ["node1.example.test"]' fleet.toml && omen apply --yes`)

	// The guide calls its host web3.
	web3 := s.guest.forTest(s.t)
	web3.name = "web3"
	s.WriteFile("/root/scripts/after-renewal", s.firstBlock(hookGuide))
	s.follow(ownFilesGuide)
	s.runPage(s.node(), page{path: hookGuide, values: map[string]string{"web3": "node1"}}, web3)
	s.guest.runAndMatch("0", "cat "+kernelIMALog, " /usr/local/bin/after-renewal")
}

func (s *site) runCronJobs() {
	s.guest.mustRun("echo '* * * * * root rm /etc/cron.d/now && run-parts /etc/cron.daily && touch /run/cron-done' >/etc/cron.d/now")
	s.guest.waitForSuccess("test -e /run/cron-done")
}

// updateWithDracut installs all updates. dracut runs programs from a temporary directory for the new kernel.
func (s *site) updateWithDracut() {
	s.change("uname -r", func() {
		s.withoutReset(func() { s.follow(updateGuide, "Update packages", "Install a new kernel") })()
		s.wantAttested() // the reboot clears the measurements of the installation
		s.guest.runAndMatch("0", "cat "+kernelIMALog, ` /var/cache/dracut\.\w+/initramfs/`)
		s.guest.reboot()
	})
	s.wantCrashKernelMeasured()
}
