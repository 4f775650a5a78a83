// SPDX-License-Identifier: Apache-2.0

//go:build vm && keylimeagent

package quickstart

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

const (
	programsGuide = "docs/keylime.md#turn-on-attest_programs"
	// strayJob is a program in no package, which cron has not run yet.
	strayJob = "/root/bin/backup"
	// aptInstall keeps to the packages that the repositories have.
	aptInstall = "apt-get --yes --no-install-recommends install "
)

// TestProgramsStayAttested turns on attest_programs for a machine whose kernel measures what it runs, with automatic
// quarantine. No routine change may cause a violation, apt must refuse each package that no signed source has, and
// any other program must be a violation. Each step builds on the steps before it.
func TestProgramsStayAttested(t *testing.T) {
	s := newProgramsSite(t)
	s.stayAttested(s.steps())
	s.editScriptAndRecover()
	s.runForeignPrograms()
	s.useAptInQuarantine()
}

func (s *programsSite) steps() []siteStep {
	return []siteStep{
		{"turning the setting on", s.turnOn},
		{"apt install", s.withoutReset(s.installPostfix)},
		{"unknown and unsigned packages", s.withoutReset(s.installRefusedPackages)},
		{"unknown and rebuilt files, and the override", s.withoutReset(s.overrideRefusal)},
		{"apt install while OpenBao is sealed", s.withoutReset(s.installWhileSealed)},
		{"a second host with another build", s.withoutReset(s.addSecondHost)},
		{"invalid lists from the second host", s.withoutReset(s.sendInvalidLists)},
		{"a snapshot of the disk", func() { s.guest.takeSnapshot() }},
		{"Erlang and libffi", s.withoutReset(s.mapMemoryFiles)},
		{"a container", s.withoutReset(s.runContainer)},
		{"unattended-upgrades", s.withoutReset(s.upgradeUnattended)},
		{"omen apply --package", s.withoutReset(s.upgradeOmenAgent)},
		{"a renewal", s.withoutReset(s.renewCertificate)},
		{"a new image of the Keylime agent", s.withoutReset(s.upgradeKeylimeAgent)},
		{"replacing the kernel", s.withoutReset(s.replaceKernel)},
		{"adding the Keylime agent again after a prune", s.addAgainAfterPrune},
		{"a reboot into the new kernel", s.bootNewKernel},
		{"a reboot into the older kernel", s.bootOlderKernel},
		{"a quick second reboot", s.rebootQuickly},
		{"restoring the snapshot", s.restoreSnapshot},
	}
}

// turnOn follows the guide on a guest that has a stray program.
func (s *programsSite) turnOn() {
	s.guest.mustRun("echo '#!/bin/sh' | install -D /dev/stdin " + strayJob + " && echo '@yearly root " + strayJob + "' >/etc/cron.d/backup")
	s.runPage(s.node(), page{path: programsGuide, events: map[string]func(*pageRun){
		"reboot": func(*pageRun) {
			s.waitForOutput("omen status", "the host needs a reboot")
			s.rebootWithCloudInit()
			s.allowStrayJob()
		},
	}})
	s.guest.mustRun(strayJob)
}

// rebootWithCloudInit runs cloud-init in one boot only, because it is slow under emulation.
func (s *programsSite) rebootWithCloudInit() {
	const disabled = "/etc/cloud/cloud-init.disabled"
	s.guest.mustRun("rm " + disabled)
	s.guest.reboot()
	s.guest.waitForSuccess("test -e /run/runcmd-done")
	s.guest.mustRun("touch " + disabled)
	s.guest.runAndMatch("0", "cat "+kernelIMALog, "/scripts/runcmd")
}

// allowStrayJob checks that only the stray program holds back the policy.
func (s *programsSite) allowStrayJob() {
	s.t.Log(s.runAndMatch("10", "omen apply --wait 15m", "(?s).*"+strayJob+".*"))
	s.t.Log(s.runAndMatch("10", "omen status", "(?s).*"+strayJob+".*"))
	s.runAndMatch("0", "omen host node1", `identity only`)
	if paths := s.programsOf("node1").Paths; len(paths) != 1 {
		s.t.Fatalf("the policy lacks other programs of the guest: %q", paths)
	}
	s.runPage(s.node(), page{path: hostFilesGuide, values: map[string]string{"192.0.2.11": "node1"}})
	s.waitUntilChecked("node1")
}

// installPostfix installs a package with a debconf script, a service, and a copy of a library in a chroot.
func (s *programsSite) installPostfix() {
	s.guest.mustRun("echo 'postfix postfix/main_mailer_type select Local only' | debconf-set-selections")
	s.t.Log(s.guest.mustRun(aptInstall + "postfix"))
	s.guest.mustRun("systemctl is-active postfix.service")
	s.guest.runAndMatch("0", "cat "+kernelIMALog, " /usr/lib/postfix/sbin/master")
}

// installRefusedPackages uses one command, because the tenant's host updates its indexes before each refusal, and at
// most once a minute.
func (s *programsSite) installRefusedPackages() {
	const source = "/etc/apt/sources.list.d/unsigned.sources"
	s.guest.mustRun("wget --quiet " + repositoryURL + "local/{unknown,spare}_1_amd64.deb")
	s.guest.mustRun("printf '" + unsignedSource + "' >" + source + " && apt-get update")
	s.wantRefused(aptInstall+"./unknown_1_amd64.deb miner",
		"unknown 1 "+keylimestate.RefusedUnknown.Describe(),
		"miner 1 "+keylimestate.RefusedUnknown.Describe())
	s.guest.mustRun("rm " + source + " && apt-get clean")
	if downloads := s.downloadsByTenant(); strings.Contains(downloads, "miner") {
		s.t.Errorf("the tenant's host has downloaded an unsigned package:\n%s", downloads)
	}
	s.waitForOutput("omen status", "^node1 .*alarm packages")
}

// wantRefused checks that a command fails for the given reasons, names the override, and installs nothing.
func (s *programsSite) wantRefused(command string, reasons ...string) {
	s.t.Helper()
	const listInstalled = "cat /var/lib/dpkg/status <(ls /usr/bin) | sha256sum"
	before := s.guest.mustRun(listInstalled)
	s.t.Log(s.guest.runAndMatch("0", "! "+command, append(reasons, "OMEN_ALLOW_PACKAGES=1", "(?s).*")...))
	s.guest.runAndMatch("0", listInstalled, before)
}

// overrideRefusal does not run the package's program, which would be a violation.
func (s *programsSite) overrideRefusal() {
	// If a rebuild has the same size as the signed package, apt installs the signed package instead.
	s.wantRefused("dpkg --install unknown_1_amd64.deb spare_1_amd64.deb",
		"unknown 1 "+keylimestate.RefusedUnknown.Describe(),
		"spare 1 "+keylimestate.RefusedRebuilt.Describe())
	s.guest.mustRun("OMEN_ALLOW_PACKAGES=1 " + aptInstall + "./unknown_1_amd64.deb && test -x /usr/bin/unknown")
	s.guest.mustRun("apt-get --yes purge unknown")
}

func (s *programsSite) installWhileSealed() {
	s.mustRun("bao operator seal")
	s.wantRefused(aptInstall+"spare", "sealed")
	s.waitForSuccess("bao operator unseal " + s.unsealKey)
	s.waitForSuccess("omen hosts")
	s.guest.mustRun(aptInstall + "spare && spare")
	s.waitForNoProblems()
}

// addSecondHost attests a second host, and installs different builds of one version of hello on the two hosts. Only the
// second host installs editor.
func (s *programsSite) addSecondHost() {
	s.bootSecondHost()
	s.allowSecondHostsFixtures()
	s.mustRun(fmt.Sprintf(`printf '[host.node2]\naddress = "%s"\nagent = ["node2.example.test"]\nattest = true\nattest_programs = true\n' >>fleet.toml`, hostAddress("node2")))
	s.mustRun("omen apply --yes --package omen-agent_*_amd64.deb node2")
	s.waitUntilChecked("node2")

	s.second.mustRun("apt-get update && " + aptInstall + "hello editor")
	s.guest.mustRun(aptInstall + "hello && hello")
	s.second.runAndMatch("0", "tail -c 20 /usr/bin/hello", "hello vendor$")
	s.guest.runAndMatch("0", "tail -c 20 /usr/bin/hello", "hello release$")
	s.second.measureInstalled("/usr/bin/hello")
	s.second.measureInstalled("/usr/bin/editor")
	s.waitForAttestations(s.second.uuid())
	s.runAndMatch("0", "omen host node2", s.policy)
}

// sendInvalidLists acts as root on the second host, with that host's own token.
func (s *programsSite) sendInvalidLists() {
	s.second.mustRun("systemctl stop omen-agent.service")
	s.writePrivateFile("/root/node2/token", s.second.mustRun("omen-agent login --print 2>/dev/null"))
	const send = "BAO_TOKEN=$(cat node2/token) bao write auth/tpm/host/node2/packages list=@node2/list"
	before := s.downloadsByTenant()

	toolbox := packagelist.Package{Name: "toolbox", Architecture: "amd64", Version: "1"}
	tooLong := packagelist.List{Installed: []packagelist.Package{toolbox}}
	for i := range packagelist.MaxLines {
		tooLong.Installed = append(tooLong.Installed, packagelist.Package{Name: fmt.Sprint("name", i), Architecture: "amd64", Version: "1"})
	}
	s.WriteFile("/root/node2/list", tooLong.String())
	s.runAndMatch("2", send, "more than 5000 lines")

	// "apt-get download" would expand this valid name as a pattern, which matches toolbox.
	pattern := packagelist.List{Installed: []packagelist.Package{{Name: "to.+", Architecture: "amd64", Version: "1"}}}
	s.WriteFile("/root/node2/list", pattern.String())
	s.mustRun(send)
	s.guest.mustRun(aptInstall + "--reinstall hello")
	answer := s.waitForPrograms("node2", func(p keylimestate.Programs) bool { return p.List == packagelist.Digest(pattern.String()) })
	if answer.RefusedCount != 1 {
		s.t.Errorf("the pattern was not refused: %+v", answer)
	}
	if after := s.downloadsByTenant(); after != before {
		s.t.Errorf("the tenant's host has downloaded:%s", strings.TrimPrefix(after, before))
	}

	// Later steps need the processor.
	s.mustRun("sed -i '/^.host.node2.$/,$d' fleet.toml && omen remove --yes node2")
	s.second.powerOff()
}

// mapMemoryFiles runs two programs that map a memory file as executable, and then write code to it.
func (s *programsSite) mapMemoryFiles() {
	const createCallbacks = "import ctypes; callbacks = [ctypes.CFUNCTYPE(None)(int) for _ in range(1000)]"
	s.guest.mustRun("systemd-run --wait --property MemoryDenyWriteExecute=yes python3 -c '" + createCallbacks + "'")
	s.guest.mustRun(aptInstall + "erlang-base && erl -noshell -eval 'halt().'")
	s.guest.runAndMatch("0", "cat "+kernelIMALog, " memfd:libffi", " memfd:vmem")
}

// runContainer allows an image as the guide does, and runs it with the runtimes of Podman and Docker.
func (s *programsSite) runContainer() {
	s.mustRun(`set -e
dpkg-deb --extract ` + repositoryDir + `release/busybox-static_*.deb busybox
install -D busybox/usr/bin/busybox app/app/busybox
tar -C app -c . | podman import --change 'CMD ["/app/busybox", "true"]' - localhost/app
podman save --output ` + repositoryDir + `local/app.tar localhost/app
chmod 644 ` + repositoryDir + "local/app.tar")
	s.runPage(s.node(), page{path: containerImageGuide, values: map[string]string{"IMAGE": "localhost/app"}})
	s.guest.mustRun(aptInstall + "podman crun runc && wget --quiet " + repositoryURL + "local/app.tar && podman load --input app.tar")
	for _, runtime := range []string{"crun", "runc"} {
		s.guest.mustRun("podman --runtime " + runtime + " run --rm --network none localhost/app")
	}
	s.guest.runAndMatch("0", "cat "+kernelIMALog, " /app/busybox", " memfd:runc_cloned| runc")
}

// upgradeUnattended upgrades two packages. unattended-upgrades calls the hook once for each, but only the first
// call may write a list.
func (s *programsSite) upgradeUnattended() {
	// The daemon logs to the journal, and the hook to apt's output.
	const countLists = "{ journalctl --output=cat --unit=omen-agent; cat /var/log/unattended-upgrades/*; } 2>&1 | grep -c 'sent the list of packages'"
	s.publishUpdates("libc6", "nano")
	before := s.guest.mustRun(countLists)
	s.guest.mustRun("apt-get update && unattended-upgrade")
	s.guest.runAndMatch("0", "dpkg-query --show libc6 nano", `^libc6\S*\s.*update1$`, `^nano\s.*update1$`)
	s.wantAttested() // gives the daemon time for a needless write
	s.guest.runAndMatch("0", "echo $(($("+countLists+") - "+before+"))", "^1$")
}

func (s *programsSite) upgradeOmenAgent() {
	s.useCurrentAgentPackage()
	s.change("grep -c ' /usr/bin/omen-agent' "+kernelIMALog, func() {
		s.t.Log(s.mustRun("omen apply --yes --package omen-agent_*_amd64.deb"))
	})
}

func (s *programsSite) renewCertificate() {
	s.change("sha256sum /etc/keylime/certs/agent.crt", func() { s.mustRun("omen renew node1") })
}

func (s *programsSite) upgradeKeylimeAgent() {
	s.publishSmallAgentImage("second")
	s.change("grep -c ' /usr/bin/keylime_agent' "+kernelIMALog, func() {
		s.t.Log(s.mustRun("omen-setup keylime-agent --tag second node1"))
	})
}

// replaceKernel installs the newer kernel, and removes the running one.
func (s *programsSite) replaceKernel() {
	s.guest.mustRun(aptInstall + "--purge $(apt-cache pkgnames linux-image- | sort -V | tail -n 1) linux-image-$(uname -r)-")
}

// addAgainAfterPrune makes the verifier read the whole log again, which has the old libc. Omen prunes a policy soon
// after it has added the Keylime agent.
func (s *programsSite) addAgainAfterPrune() {
	s.deleteAndAddAgent()
	s.waitUntilPruned("/usr/bin/nano", 1) // the old version has never run
	if count := s.countDigests("/usr/lib/x86_64-linux-gnu/libc.so.6"); count < 3 {
		s.t.Errorf("the policy has %d digests of libc, for two versions and the Keylime agent's image", count)
	}
	s.deleteAndAddAgent()
}

func (s *programsSite) deleteAndAddAgent() {
	s.t.Helper()
	s.mustRun(verifierAgentCommand + s.uuid + " --fail --request DELETE")
	s.waitForKeylimeState(s.node(), "deleted")
	s.t.Log(s.mustRun("omen apply --yes --wait 5m"))
}

func (s *programsSite) bootNewKernel() {
	oldModules := "/usr/lib/modules/" + s.guest.mustRun("uname -r") + "/"
	if s.countDigests(oldModules) == 0 {
		s.t.Fatal("the policy lacks the modules of the running kernel")
	}
	s.change("uname -r", s.guest.reboot)
	s.wantAttested()
	s.waitUntilPruned(oldModules, 0)
}

// bootOlderKernel boots a kernel whose modules the policy lacks. The next boot uses the newer kernel again.
func (s *programsSite) bootOlderKernel() {
	newer := s.guest.mustRun("uname -r")
	older := s.guest.mustRun("apt-cache pkgnames linux-image- | sed -n 's/^linux-image-\\([0-9]\\)/\\1/p' | sort -V | head -n 1")
	s.guest.mustRun(aptInstall + "linux-image-" + older)
	if count := s.countDigests("/usr/lib/modules/" + older + "/"); count != 0 {
		s.t.Fatalf("the policy has %d modules of a spare kernel", count)
	}
	s.selectKernel(older)
	s.change("uname -r", s.guest.reboot)
	s.guest.runAndMatch("0", "cat "+kernelIMALog, regexp.QuoteMeta(" /usr/lib/modules/"+older+"/"))
	s.selectKernel(newer)
}

func (s *programsSite) selectKernel(release string) {
	s.guest.mustRun("for name in vmlinuz initrd.img; do ln -sf boot/$name-" + release + " /$name; done")
}

// rebootQuickly reboots a guest that has only just booted. Keylime's Rust agent sends no boot time, so without Omen's
// delay, the verifier would continue the old IMA log, and fail the guest with ima.pcr_mismatch.
//
// An emulated reboot outlasts the verifier's retries. So the verifier is paused until the guest is back on the
// network, and sees a reboot that takes no time.
func (s *programsSite) rebootQuickly() {
	oldLength := s.guest.mustRun("wc -l <" + kernelIMALog)
	const verifierPIDs = "$(grep -ls 'bin/keylime_verifie[r]' /proc/[0-9]*/cmdline | cut -d / -f 3)"
	s.mustRun("systemctl stop omen-agent.service && kill -STOP " + verifierPIDs)
	s.guest.shutDown()
	s.guest.powerOn()
	s.guest.waitForNetwork()
	s.mustRun("kill -CONT " + verifierPIDs + " && systemctl start --no-block omen-agent.service")
	s.guest.waitForBoot()
	// The boot has finished without waiting for the Keylime agent.
	s.guest.runAndMatch("3", "systemctl is-active keylime_agent.service", "^inactive$")
	// The verifier starts again by itself if the new log is shorter than the old one.
	s.guest.mustRun("for file in /usr/lib/x86_64-linux-gnu/gconv/*.so; do [ $(wc -l <" + kernelIMALog + ") -le " + oldLength + " ] || break; " +
		"LD_PRELOAD=$file /usr/bin/true; done; [ $(wc -l <" + kernelIMALog + ") -gt " + oldLength + " ]")
}

// restoreSnapshot brings back the old kernel and libc, whose digests Omen has pruned.
func (s *programsSite) restoreSnapshot() {
	s.change("uname -r", s.guest.restoreSnapshot)
	s.guest.mustRun("nano --version")
}

// editScriptAndRecover runs a script that was edited after it was allowed. The way back needs no reboot.
func (s *programsSite) editScriptAndRecover() {
	const script = "/usr/local/bin/report"
	s.WriteFile("/root/scripts/report", "#!/bin/sh\n")
	s.follow(ownFilesGuide)
	s.guest.mustRun("echo '#!/bin/sh' | install /dev/stdin " + script + " && " + script)
	s.wantAttested()

	s.guest.mustRun("echo true >>" + script + " && " + script)
	s.waitForHostState(s.node(), "quarantined")
	for _, command := range []string{"omen status", "omen host node1", "omen-agent status"} {
		s.waitForOutput(command, `claims\s+to\s+have\s+run\s+"`+script+`"`)
	}
	s.runAndMatch("10", "omen runtime-policy check node1", `^changed\s+"`+script+`"$`, "lacks 1 of")

	s.WriteFile("/root/scripts/report", "#!/bin/sh\ntrue\n")
	s.follow(ownFilesGuide)
	s.runAndMatch("0", "omen runtime-policy check node1", "lacks 0 of")
	s.mustRun("omen enable --yes node1 && omen apply --wait 5m")
	s.waitForAttestations(s.uuid)
	s.waitForNoProblems()
}

// runForeignPrograms runs three programs that the policy must not allow. The verifier stops at the first bad
// quote, so the Keylime agent pauses until all three have run.
func (s *programsSite) runForeignPrograms() {
	s.wantNotQuarantined(s.node())
	s.guest.mustRun(`set -e
install /usr/bin/true /usr/local/bin/dropped
echo changed >>/usr/bin/ls
wget --quiet ` + repositoryURL + `release/editor_1_amd64.deb
dpkg-deb --fsys-tarfile editor_1_amd64.deb | tar -C / -x ./usr/bin/editor
systemctl kill --signal=STOP keylime_agent.service
dropped; ls; editor
systemctl kill --signal=CONT keylime_agent.service`)
	s.waitForHostState(s.node(), "quarantined")
	violations := s.loggedViolations()
	s.t.Log(violations)
	for _, want := range []string{"allowlist: /usr/local/bin/dropped", "Hashes for file /usr/bin/ls ", "/usr/bin/editor"} {
		if !strings.Contains(violations, want) {
			s.t.Errorf("the verifier's log lacks %q", want)
		}
	}
}

func (s *programsSite) useAptInQuarantine() {
	s.t.Log(s.guest.mustRun(aptInstall + "./unknown_1_amd64.deb && test -x /usr/bin/unknown"))
}
