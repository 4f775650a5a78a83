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
		{"missing Keylime configuration", testMissingKeylimeConfigHint},
	})
}

// reportedPath reruns the command and returns the path whose owner or permissions the command
// complains about.
func (p *reportedProblem) reportedPath() string {
	p.t.Helper()
	output, _ := p.tryShell(p.command)
	match := regexp.MustCompile(`(/[^\s":]*):? (?:can be|belongs to|is owned)`).FindStringSubmatch(output)
	if match == nil {
		p.t.Fatalf("%s reports no path:\n%s", p.command, output)
	}
	return match[1]
}

func testFileOwnershipHints(r *hintTester) {
	r.mustShell("mkdir /usr/local/web && cp /bin/true /usr/local/web/reload")
	r.appendConfig("[certificate.service]\nreload = [\"/usr/local/web/reload\"]")
	for _, path := range []string{testnet.AgentConfig, "/etc/omen-agent", testnet.AnchorFile, "/etc/web", "/usr/local/web", "/usr/local/web/reload"} {
		r.mustShell("chown keylime " + path + " && chmod go+w " + path)
		p := r.expectProblem(cmdConfigCheck, "hint: ")
		reportedPath := p.reportedPath()
		p.runHintWithArgs("chown", reportedPath).runHintWithArgs("chmod", reportedPath).checkResolved()
	}
	r.editConfig(`s,^reload = \(.*\),start = \1\npid_file = "/run/web.pid"\nprobe = "127.0.0.1:1",`)
	r.mustShell("chown keylime /usr/local/web/reload")
	p := r.expectProblem(cmdConfigCheck, "start = ")
	reportedPath := p.reportedPath()
	p.runHintWithArgs("chown", reportedPath).runHintWithArgs("chmod", reportedPath).checkResolved()
}

func testPasswordFileHints(r *hintTester) {
	r.mustShell("echo password >/etc/web/password && chmod 0644 /etc/web/password")
	r.appendConfig("pkcs12 = \"web.p12\"\npkcs12_password_file = \"/etc/web/password\"")
	p := r.expectProblem(cmdRenew, "can be read by other")
	p.runHintWithArgs("chmod", p.reportedPath()).checkResolved()

	r.mustShell("echo password >/etc/web/owner && chmod 0644 /etc/web/owner")
	r.editConfig(`s,^event_log.*,&\nowner_auth_file = "/etc/web/owner",`)
	p = r.expectProblem(cmdConfigCheck, "can be read by other")
	p.runHintWithArgs("chmod", p.reportedPath()).checkResolved()
}

func testStateDirHints(r *hintTester) {
	r.mustShell(cmdRenew)
	r.mustShell("chown keylime /var/lib/omen-agent && chmod 0777 /var/lib/omen-agent")
	r.expectDoctorProblem("state-folder", "belongs to user").runHint("chown").checkResolved()
	for _, dir := range []string{"/var/lib/omen-agent/web", "/run/omen-agent/web"} {
		r.mustShell("chown keylime " + dir)
		r.expectProblem(cmdRenew, "belongs to user").runHint("chown").checkResolved()
	}

	r.subtest("lock", func(r *hintTester) {
		holdInstallLock(r.ctx, r.t, r.testHost)
		r.expectProblem(cmdRenew, "another omen-agent is installing").runHint("fuser", strings.TrimSpace(r.mustShell("pgrep -x flock")))
	})
	r.subtest("full", func(r *hintTester) {
		fillStateDisk(r.ctx, r.t, r.testHost)
		r.expectDoctorProblem("disk", "KiB left").runHint("df -h", "100% /var/lib/omen-agent").runHint("df -i", "/var/lib/omen-agent")
	})
}

func testImmutableFileHints(r *hintTester) {
	r.mustShell("mount -t tmpfs -o mode=0755 web /etc/web && " + cmdRenew)
	for _, path := range []string{"/etc/web/omen/web.crt", "/etc/web/omen"} {
		r.mustShell("chattr +i " + path)
		r.expectProblem(cmdRenew, "operation not permitted").runHint("chattr").checkResolved()
	}
}

func testServiceUserHints(r *hintTester) {
	r.appendConfig(`owner = "omen-web"`)
	r.expectProblem(cmdRenew, "missing service user").runHint("useradd").checkResolved()
	r.mustShell("stat -L -c %U /etc/web/omen/web.key", "omen-web")
	r.editConfig(`s/"omen-web"/"omen-www:omen-www"/`)
	r.expectProblem(cmdRenew, "missing service user").runHint("useradd").checkResolved()

	r.mustShell("install -D /bin/true /usr/local/web/serve")
	r.appendConfig("[certificate.service]\nstart = [\"/usr/local/web/serve\"]\nuser = \"omen-www\"\npid_file = \"/run/web.pid\"\nprobe = \"127.0.0.1:1\"")
	for dir, message := range map[string]string{"/etc/web": "as user omen-www", "/usr/local/web": "execute /usr/local/web/serve"} {
		r.mustShell("chmod 0700 " + dir)
		r.expectProblem(cmdRenew, message).runHint("namei", "drwx------ root root web")
		r.mustShell("chmod 0755 " + dir)
	}
}

func testProfileHints(r *hintTester) {
	r.appendConfig(`certificate = "/etc/web/site.pem"`)
	r.mustShell("echo before >/etc/web/site.pem")
	linkProblem := r.expectProblem(cmdConfigCheck, "not a file name")
	r.editConfig(`s,"/etc/web/site.pem",` + regexp.MustCompile(`"site.pem"`).FindString(linkProblem.text) + ",")
	linkProblem.runHint("ln").checkResolved()
	r.mustShell(cmdRenew + " && " + cmdRenew + " && cmp /etc/web/site.pem /etc/web/omen/web.crt")

	must.OK(r.t, r.WriteAgentConfig(r.certificates))
	r.appendConfig(fmt.Sprintf("[[certificate]]\nname = \"own\"\ncommon_name = %q", r.names.Server[0]))
	r.expectProblem(cmdConfigCheck, "profile is missing").runHint("omen-agent programs", "nginx")
	r.appendConfig(`profile = "shopfront"`)
	unknownProfile := r.expectProblem(cmdConfigCheck, "describe it in")
	file := regexp.MustCompile(`/\S*\.toml`).FindString(unknownProfile.text)
	must.OK(r.t, r.WriteFile(file, nil, 0o644))
	r.expectProblem(cmdConfigCheck, "it is empty").runHint("omen-agent programs", "ssl_certificate")
	unknownProfile.runHintWithArgs("omen-agent programs", ">"+file).checkResolved()

	r.expectProblem("omen-agent renovate", "renovate").runHint("omen-agent --help", "renew")
}

func testDirectoryHints(r *hintTester) {
	r.appendConfig("[metrics]\ntextfile = \"/var/lib/exporter/text/omen.prom\"")
	r.expectDoctorProblem("metrics-textfile", "the folder does not exist").runHint("mkdir").checkResolved()
	r.mustShell("ln -s text /var/lib/exporter/link")
	r.editConfig("s,/text/,/link/,")
	symlinkProblem := r.expectDoctorProblem("metrics-textfile", "does not follow the symbolic link")
	r.editConfig("s,/var/lib/exporter/link," + strings.TrimSpace(r.mustShell(symlinkProblem.suggestedCommand("realpath"))) + ",")
	symlinkProblem.checkResolved()

	r.mustShell("mkdir /etc/keylime/certs && echo 'Z /etc/keylime 0400 keylime keylime -' >/etc/tmpfiles.d/keylime.conf")
	r.expectDoctorProblem("keylime-tmpfiles", "sets mode 0400").runHint(cmdRenew).checkResolved()
}

func testConflictingJobHints(r *hintTester) {
	const script = "#!/bin/sh\nbao write pki_int/issue/keylime >/etc/keylime/certs/x\n"
	must.OK(r.t, r.WriteFile("/usr/local/bin/old-renewal", []byte(script), 0o755))
	r.expectDoctorProblem("rivals", "/usr/local/bin/old-renewal").runHint("rm").checkResolved()
	must.OK(r.t, r.WriteFile("/etc/cron.daily/old-renewal", []byte(script), 0o755))
	r.expectDoctorProblem("rivals", "/etc/cron.daily/old-renewal").runHint("chmod").checkResolved()
}
