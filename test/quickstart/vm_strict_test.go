// SPDX-License-Identifier: Apache-2.0

//go:build vm

package quickstart

import (
	"strings"
	"testing"
	"time"
)

const (
	signingGuide  = "docs/reference/runtime-policies.md#sign-the-ima-policy"
	timerGuide    = "docs/reference/keylime.md#automate-updates"
	ownFilesGuide = "docs/keylime.md#allow-your-own-files"
	hookGuide     = "docs/certificates.md#run-a-script-after-each-renewal-deploy-hook"
)

// strictImage returns Debian 13 with the traits of RHEL that matter to attestation: dracut, a crash
// kernel, and a kernel that demands a signed IMA policy.
func strictImage() guestImage {
	return guestImage{
		release:       13,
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
			// Each small step would take as long as a minute under emulation.
			"/etc/apt/apt.conf.d/60test": `APT::Periodic { Update-Package-Lists "always"; Unattended-Upgrade "always"; };` + "\n" +
				`Unattended-Upgrade::MinimalSteps "false";` + "\n",
		},
	}
}

// TestStrictServerLife follows the manual on a server that updates itself. The server must boot even
// if its kernel refuses the IMA policy, and must stay attested with automatic quarantine on.
func TestStrictServerLife(t *testing.T) {
	s := newSite(t, strictImage())
	s.stayAttested([]siteStep{
		{"the setup", s.setUpWithSignedPolicy},
		{"a deploy hook", s.withoutReset(s.addDeployHook)},
		{"the daily cron jobs", s.withoutReset(s.runCronJobs)},
		{"an automatic update with a new kernel", s.updateAutomatically},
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
	s.WriteFile("/srv/files/usr/local/bin/after-renewal", s.firstBlock(hookGuide))
	s.runPage(s.node(), page{path: ownFilesGuide, values: map[string]string{"omen-local": "base"}})
	s.runPage(s.node(), page{path: hookGuide, values: map[string]string{"web3": "node1"}}, web3)
	s.guest.runAndMatch("0", "cat "+kernelIMALog, " /usr/local/bin/after-renewal")
}

func (s *site) runCronJobs() {
	s.guest.mustRun("echo '* * * * * root rm /etc/cron.d/now && run-parts /etc/cron.daily && touch /run/cron-done' >/etc/cron.d/now")
	s.guest.waitForSuccess("test -e /run/cron-done")
}

// updateAutomatically sets up the example timer, and then starts the units that apt's timers start.
// No command names a package.
func (s *site) updateAutomatically() {
	s.WriteFile("/etc/omen/updates.list", mirrorSource)
	s.follow(timerGuide)
	s.change("uname -r", func() {
		s.withoutReset(func() {
			// An upgrade of libraries makes systemd execute itself again, which ends a waiting systemctl.
			s.guest.mustRun("systemctl start apt-daily.service && systemctl start --no-block apt-daily-upgrade.service")
			s.guest.waitForUnit("apt-daily-upgrade.service")
			s.guest.runAndMatch("0", "cat /var/log/unattended-upgrades/unattended-upgrades.log", "linux-image", "All upgrades installed")
		})()
		s.guest.runAndMatch("0", "cat "+kernelIMALog, ` /var/cache/dracut\.\w+/initramfs/`)
		s.guest.reboot()
	})
	s.wantCrashKernelMeasured()
}

// waitForUnit waits until a oneshot unit has finished, which takes minutes on an emulated guest.
func (g *guest) waitForUnit(unit string) {
	g.t.Helper()
	ticker := time.NewTicker(15 * time.Second)
	defer ticker.Stop()
	for deadline := time.Now().Add(time.Hour); time.Now().Before(deadline); {
		<-ticker.C
		if state, ok := g.tryRun("systemctl show --property=ActiveState,Job --value " + unit); ok && strings.TrimSpace(state) == "inactive" {
			return
		}
	}
	g.t.Fatalf("%s has not finished:\n%s", unit, g.mustRun("journalctl --no-pager --lines=30 --unit="+unit))
}
