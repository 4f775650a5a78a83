// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// commandInHint returns the command in hint that starts with prefix.
func (f *fixture) commandInHint(hint, prefix string) string {
	f.t.Helper()
	match := regexp.MustCompile(`(` + regexp.QuoteMeta(prefix) + `.*?)(?:[;,)"\n]|$)`).FindStringSubmatch(hint)
	if match == nil {
		f.t.Fatalf("%q contains no command that starts with %s", hint, prefix)
	}
	return match[1]
}

// wantHintOutput finds the command in hint that starts with prefix, and checks that its output
// contains want. It retries because the journal is written asynchronously. It ignores the exit
// code, because commands that display a failure may exit with a nonzero code.
func (f *fixture) wantHintOutput(hint, prefix, want string) {
	f.t.Helper()
	command := f.commandInHint(hint, prefix)
	f.waitFor(command+" shows "+want, func() bool {
		output, _ := exec.Command("sh", "-c", command).CombinedOutput()
		return strings.Contains(string(output), want)
	})
}

// failingExecStart replaces a unit's command with one that logs "the reason" and fails.
const failingExecStart = "ExecStart=\nExecStart=/bin/sh -c 'echo the reason; sleep 1; exit 1'\n"

// newAgentFixture returns a fixture with the omen-agent package installed. Its agent.toml has a
// certificate with a sealed key, followed by the given TOML tables.
func newAgentFixture(t *testing.T, tables string) *fixture {
	t.Helper()
	f := newFixture(t)
	f.installPackage()
	f.writeFile("/etc/omen-agent/root.pem", string(f.ca.RootPEM))
	t.Cleanup(func() { must.OK(f.t, os.Remove("/etc/omen-agent/root.pem")) })
	f.writeFile(configFile, "[pki]\nanchor = \"/etc/omen-agent/root.pem\"\n[[certificate]]\nname = \"tenant\"\nprofile = \"keylime-tenant\"\n"+
		"common_name = \"tenant.keylime.test\"\n"+tables)
	t.Cleanup(func() { f.systemctl("stop", agentService, unsealService) })
	return f
}

// TestHintsForAgentUnit runs the commands that "omen-agent doctor" suggests when the agent's unit
// is not running. They must show the cause and start the unit.
func TestHintsForAgentUnit(t *testing.T) {
	f := newAgentFixture(t, "")
	f.writeDropIn(agentService, "[Service]\nExecStart=\n")
	f.wantHintOutput(f.wantDiagnosis("agent-service", doctor.Problem, "systemd cannot load the unit"), "systemd-analyze", "ExecStart=")

	f.writeDropIn(agentService, "[Service]\nType=exec\nRestart=no\n"+failingExecStart)
	f.systemctl("start", agentService)
	f.waitFor("failed", func() bool { return f.unitProperty(agentService, "ActiveState") == "failed" })
	hint := f.wantDiagnosis("agent-service", doctor.Problem, "the unit has failed")
	f.wantHintOutput(hint, "journalctl", "the reason")
	f.writeDropIn(agentService, idleDropIn)
	f.runShell(f.commandInHint(hint, "systemctl restart"))
	f.wantDiagnosis("agent-service", doctor.OK, "enabled, and active since")

	f.writeFile("/etc/systemd/system/"+agentService+".d/60-more.conf", "[Service]\nEnvironment=MORE=1\n")
	f.runShell(f.commandInHint(f.wantDiagnosis("daemon-reload", doctor.Warning, agentService+": the unit file or agent.toml has changed"), "systemctl daemon-reload && systemctl restart"))
	f.wantDiagnosis("daemon-reload", doctor.OK, agentService)

	f.writeDropIn(agentService, "[Service]\nType=exec\n"+strings.Replace(failingExecStart, "the reason", "another reason", 1))
	f.systemctl("restart", agentService)
	f.waitFor("auto-restart", func() bool { return f.unitProperty(agentService, "SubState") == "auto-restart" })
	f.wantHintOutput(f.wantDiagnosis("agent-service", doctor.Problem, "the unit keeps stopping"), "journalctl", "another reason")
}

// TestHintsForUnsealUnit runs the commands that "omen-agent doctor" suggests when the unseal unit
// has failed. They must show the cause and run the unit again.
func TestHintsForUnsealUnit(t *testing.T) {
	f := newAgentFixture(t, "")
	f.systemctl("mask", unsealService)
	f.runShell(f.wantDiagnosis("unseal-service", doctor.Warning, "the unit is masked"))
	f.wantDiagnosis("unseal-service", doctor.OK, "enabled")

	const unconditional = "[Unit]\nConditionPathExists=\n[Service]\n"
	f.writeDropIn(unsealService, unconditional+failingExecStart)
	f.systemctl("start", "--no-block", unsealService)
	f.waitFor("failed", func() bool { return f.unitProperty(unsealService, "ActiveState") == "failed" })
	hint := f.wantDiagnosis("unseal-service", doctor.Warning, "the unit has failed")
	f.wantHintOutput(hint, "journalctl", "the reason")
	f.writeDropIn(unsealService, unconditional+"ExecStart=\nExecStart=/usr/bin/true\n")
	f.runShell(f.commandInHint(hint, "systemctl restart"))
	f.wantDiagnosis("unseal-service", doctor.OK, "enabled")
}

// TestHintForUnknownUnit misspells a unit name in agent.toml, and checks that the suggested command
// lists the correct name.
func TestHintForUnknownUnit(t *testing.T) {
	f := newAgentFixture(t, "[openbao]\naddresses = [\"https://127.0.0.1:1\"]\nca_file = \"/etc/omen-agent/root.pem\"\nrole = \"keylime\"\n"+
		"[[certificate]]\nname = \"web\"\nprofile = \"general\"\nusage = \"server\"\ncommon_name = \"web.test\"\n"+
		"[certificate.files]\nfolder = \"/srv/omen-web\"\n[certificate.service]\nunit = \"keylime_agnet.service\"\n")
	output, _ := exec.Command("omen-agent", "config", "check").CombinedOutput()
	f.wantHintOutput(string(output), "systemctl list-unit-files", agentUnit)
}

// hintFromError checks that the message of err contains want, and returns the error's hint.
func (f *fixture) hintFromError(err error, want string) string {
	f.t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		f.t.Fatalf("no %q in %v", want, err)
	}
	return errhint.Of(err)
}

// The site has masked the unit on purpose, so the error must not advise unmasking it.
func TestMaskedUnitIsDiagnosed(t *testing.T) {
	for _, mask := range [][]string{{"mask"}, {"mask", "--runtime"}} {
		t.Run(strings.Join(mask, " "), func(t *testing.T) {
			f := newFixture(t)
			f.systemctl(append(mask, agentUnit)...)
			t.Cleanup(func() { f.systemctl("unmask", "--runtime", agentUnit) })
			if hint := f.hintFromError(f.renew(f.newAgentItem()).err, "is masked"); strings.Contains(hint, "unmask") {
				t.Errorf("got the hint %q", hint)
			}
			f.runShell("systemctl un" + strings.Join(mask, " ") + " " + agentUnit)
			f.startUnits(agentUnit)
			f.mustRenew(f.newAgentItem())
		})
	}
}

// TestHintsForBrokenService checks that the command in each hint shows what is wrong with the
// service.
func TestHintsForBrokenService(t *testing.T) {
	f := newWebFixture(t)
	_, err := service.Find(t.Context(), service.Spec{Root: "/", Unit: "omen-none.service"})
	f.wantHintOutput(f.hintFromError(err, "is not loaded"), "systemctl status", "could not be found")

	s := f.addUnit(webUnit, "[Service]\nType=notify\n"+failingExecStart)
	f.wantHintOutput(f.hintFromError(s.Restart(t.Context()), webUnit), "journalctl", "the reason")
	f.wantHintOutput(f.hintFromError(s.Alive(t.Context()), "not running"), "journalctl", "the reason")

	const file = "/run/systemd/system/" + webUnit
	f.writeFile(file, "[Service]\nExecStart=/usr/bin/omen-none\n")
	f.systemctl("daemon-reload")
	hint := f.hintFromError(f.renew(f.newWebItem(install.ActRestart)).err, "/usr/bin/omen-none")
	f.wantHintOutput(hint, "systemctl cat", "ExecStart=/usr/bin/omen-none")
	f.writeFile(file, webUnitFile(webFiles, ""))
	f.runShell(f.commandInHint(hint, "systemctl daemon-reload"))
	f.mustRenew(f.newWebItem(install.ActRestart))

	const script = "/srv/omen-no-interpreter"
	f.writeFile(script, "#!/usr/bin/omen-none\n")
	must.OK(t, os.Chmod(script, 0o755))
	reloadErr := reloadWithCommand(t.Context(), t, script)
	f.wantHintOutput(f.hintFromError(reloadErr, "exit status 203"), "journalctl", "No such file or directory")
}

// TestHintForFailedDaemonReload shrinks the container's /run, because systemd refuses a
// daemon-reload when that tmpfs is almost full.
func TestHintForFailedDaemonReload(t *testing.T) {
	f := newFixture(t)
	f.runShell("mount -o remount,size=$(($(df --output=used /run | tail -n 1) + 4096))k /run")
	t.Cleanup(func() { f.run("mount", "-o", "remount,size=20%", "/run") })
	f.wantHintOutput(f.hintFromError(service.DaemonReload(t.Context()), "systemd: "), "systemctl daemon-reload", "not enough space")
}

// TestHintsForCanceledJob cancels a restart while the service is still starting, as SIGTERM to the
// agent would.
func TestHintsForCanceledJob(t *testing.T) {
	f := newWebFixture(t)
	s := f.addUnit(webUnit, "[Service]\nType=notify\nExecStart=\nExecStart=/bin/sh -c 'echo it waits; exec sleep infinity'\n")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Restart(ctx) }()
	f.waitFor("activating", func() bool { return f.unitProperty(webUnit, "SubState") == "start" })
	cancel()
	hint := f.hintFromError(<-done, "context canceled")
	f.wantHintOutput(hint, "systemctl list-jobs", webUnit)
	f.wantHintOutput(hint, "journalctl", "it waits")
}
