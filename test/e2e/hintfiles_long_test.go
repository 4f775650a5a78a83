// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestFileHintsFixProblems checks that following a hint about files, directories or users fixes the
// command that printed the hint.
func TestFileHintsFixProblems(t *testing.T) {
	runHintCases(t, []hintCase{
		{"file ownership", testFileOwnershipHints},
		{"password files", testPasswordFileHints},
		{"state", testStateDirHints},
		{"immutable files", testImmutableFileHints},
		{"users", testServiceUserHints},
		{"profiles", testProfileHints},
		{"directories", testDirectoryHints},
		{"conflicting jobs", testConflictingJobHints},
	})
}

// reportedPath reruns the command and returns the path whose owner or permissions the command
// complains about.
func (p *reportedProblem) reportedPath() string {
	p.t.Helper()
	output, _ := p.tryShell(p.command)
	match := regexp.MustCompile(`(/[^\s":]*):? (?:can be|belongs to|is owned|is accessible)`).FindStringSubmatch(output)
	if match == nil {
		p.t.Fatalf("%s reports no path:\n%s", p.command, output)
	}
	return match[1]
}

func testFileOwnershipHints(tester *hintTester) {
	tester.mustShell("mkdir /usr/local/web && cp /bin/true /usr/local/web/reload")
	tester.appendConfig("[certificate.service]\nreload = [\"/usr/local/web/reload\"]")
	for _, path := range []string{testnet.AgentConfig, "/etc/omen-agent", testnet.AnchorFile, "/etc/web", "/usr/local/web", "/usr/local/web/reload"} {
		tester.mustShell("chown keylime " + path + " && chmod go+w " + path)
		p := tester.expectProblem(cmdConfigCheck, "hint: ")
		reportedPath := p.reportedPath()
		p.repair("chown root: " + reportedPath).repair("chmod go-w " + reportedPath).checkResolved()
	}
	tester.editConfig(`s,^reload = \(.*\),start = \1\npid_file = "/run/web.pid"\nprobe = "127.0.0.1:1",`)
	tester.mustShell("chown keylime /usr/local/web/reload")
	p := tester.expectProblem(cmdConfigCheck, "start = ")
	reportedPath := p.reportedPath()
	p.repair("chown root: " + reportedPath).repair("chmod go-w " + reportedPath).checkResolved()
}

func testPasswordFileHints(tester *hintTester) {
	tester.mustShell("echo password >/etc/web/password && chmod 0644 /etc/web/password")
	tester.appendConfig("pkcs12 = \"web.p12\"\npkcs12_password_file = \"/etc/web/password\"")
	p := tester.expectProblem(cmdRenew, "pkcs12_password_file: /etc/web/password can be read by users other than its owner")
	p.repair("chmod go= " + p.reportedPath()).checkResolved()

	tester.mustShell("echo password >/etc/web/owner && chmod 0644 /etc/web/owner")
	tester.editConfig(`s,^event_log.*,&\nowner_auth_file = "/etc/web/owner",`)
	p = tester.expectProblem(cmdConfigCheck, "can be read by users other than its owner")
	p.repair("chmod go= " + p.reportedPath()).checkResolved()
}

func testStateDirHints(tester *hintTester) {
	tester.mustShell(cmdRenew)
	tester.mustShell("chown keylime /var/lib/omen-agent && chmod 0777 /var/lib/omen-agent")
	tester.expectDoctorProblem("state-folder", "owned by user").runHint("chown").checkResolved()
	for _, dir := range []string{"/var/lib/omen-agent/web", "/run/omen-agent/web"} {
		tester.mustShell("chown keylime " + dir)
		tester.expectProblem(cmdRenew, "belongs to user").runHint("chown").checkResolved()
	}

	tester.subtest("lock", func(tester *hintTester) {
		holdInstallLock(tester.ctx, tester.t, tester.testHost)
		tester.expectProblem(cmdRenew, "another omen-agent is installing").runHint("fuser", strings.TrimSpace(tester.mustShell("pgrep -x flock")))
	})
	tester.subtest("full", func(tester *hintTester) {
		fillStateDisk(tester.ctx, tester.t, tester.testHost)
		tester.expectDoctorProblem("disk", "KiB left").runHint("df -h", "100% /var/lib/omen-agent").runHint("df -i", "/var/lib/omen-agent")
	})
}

func testImmutableFileHints(tester *hintTester) {
	tester.mustShell("mount -t tmpfs -o mode=0755 web /etc/web && " + cmdRenew)
	for _, path := range []string{"/etc/web/omen/web.crt", "/etc/web/omen"} {
		tester.mustShell("chattr +i " + path)
		tester.expectProblem(cmdRenew, "operation not permitted").repair("chattr -i " + path).checkResolved()
	}
}

func testServiceUserHints(tester *hintTester) {
	tester.appendConfig(`owner = "omen-web"`)
	tester.expectProblem(cmdRenew, "missing service user").repair("useradd --system omen-web").checkResolved()
	tester.mustShell("stat -L -c %U /etc/web/omen/web.key", "omen-web")
	tester.editConfig(`s/"omen-web"/"omen-www:omen-www"/`)
	tester.expectProblem(cmdRenew, "missing service user").repair("useradd --system omen-www").checkResolved()

	tester.mustShell("install -D /bin/true /usr/local/web/serve")
	tester.appendConfig("[certificate.service]\nstart = [\"/usr/local/web/serve\"]\nuser = \"omen-www\"\npid_file = \"/run/web.pid\"\nprobe = \"127.0.0.1:1\"")
	for dir, message := range map[string]string{"/etc/web": "as user omen-www", "/usr/local/web": "execute /usr/local/web/serve"} {
		tester.mustShell("chmod 0700 " + dir)
		tester.expectProblem(cmdRenew, message).runHint("namei", "drwx------ root root web")
		tester.mustShell("chmod 0755 " + dir)
	}
}

func testProfileHints(tester *hintTester) {
	tester.appendConfig(`certificate = "/etc/web/site.pem"`)
	tester.mustShell("echo before >/etc/web/site.pem")
	linkProblem := tester.expectProblem(cmdConfigCheck, "not a file name")
	tester.editConfig(`s,"/etc/web/site.pem",` + regexp.MustCompile(`"site.pem"`).FindString(linkProblem.text) + ",")
	linkProblem.repair("ln -sf /etc/web/omen/site.pem /etc/web/site.pem").checkResolved()
	tester.mustShell(cmdRenew + " && " + cmdRenew + " && cmp /etc/web/site.pem /etc/web/omen/web.crt")

	must.OK(tester.t, tester.WriteAgentConfig(tester.certificates))
	tester.appendConfig(fmt.Sprintf("[[certificate]]\nname = \"own\"\ncommon_name = %q", tester.names.Server[0]))
	tester.expectProblem(cmdConfigCheck, "profile is missing").runHint("omen-agent profiles", "nginx")
	tester.appendConfig(`profile = "shopfront"`)
	unknownProfile := tester.expectProblem(cmdConfigCheck, "create a profile for it in")
	file := regexp.MustCompile(`/\S*\.toml`).FindString(unknownProfile.text)
	must.OK(tester.t, tester.WriteFile(file, nil, 0o644))
	tester.expectProblem(cmdConfigCheck, "the profile is empty").runHint("omen-agent profiles", "ssl_certificate")
	unknownProfile.runHintWithArgs("omen-agent profiles", ">"+file).checkResolved()

	tester.expectProblem("omen-agent renovate", "renovate").runHint("omen-agent help", "renew")
}

func testDirectoryHints(tester *hintTester) {
	tester.appendConfig("[metrics]\ntextfile = \"/var/lib/exporter/text/omen.prom\"")
	tester.expectDoctorProblem("metrics-textfile", "the directory does not exist").repair("mkdir -p /var/lib/exporter/text").checkResolved()
	tester.mustShell("ln -s text /var/lib/exporter/link")
	tester.editConfig("s,/text/,/link/,")
	symlinkProblem := tester.expectDoctorProblem("metrics-textfile", "does not follow the symlink")
	tester.editConfig("s,/var/lib/exporter/link," + strings.TrimSpace(tester.mustShell(symlinkProblem.suggestedCommand("realpath"))) + ",")
	symlinkProblem.checkResolved()

	tester.mustShell("mkdir /etc/keylime/certs && echo 'Z /etc/keylime 0400 keylime keylime -' >/etc/tmpfiles.d/keylime.conf")
	tester.expectDoctorProblem("keylime-tmpfiles", "sets mode 0400").runHint(cmdRenew).checkResolved()
}

func testConflictingJobHints(tester *hintTester) {
	const script = "#!/bin/sh\nbao write pki_int/issue/keylime >/etc/keylime/certs/x\n"
	must.OK(tester.t, tester.WriteFile("/usr/local/bin/old-renewal", []byte(script), 0o755))
	tester.expectDoctorProblem("rivals", "/usr/local/bin/old-renewal").repair("rm /usr/local/bin/old-renewal").checkResolved()
	must.OK(tester.t, tester.WriteFile("/etc/cron.daily/old-renewal", []byte(script), 0o755))
	tester.expectDoctorProblem("rivals", "/etc/cron.daily/old-renewal").repair("chmod a-x /etc/cron.daily/old-renewal").checkResolved()
}
