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
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// commandIn returns the command of a hint that begins with these words.
func (m *machine) commandIn(hint, begin string) string {
	m.t.Helper()
	found := regexp.MustCompile(`(` + regexp.QuoteMeta(begin) + `.*?)(?:[;,)\n]|$| (?:shows|lists|and) )`).FindStringSubmatch(hint)
	if found == nil {
		m.t.Fatalf("%q does not name %s", hint, begin)
	}
	return found[1]
}

// shows types the command of a hint until it shows these words: the journal gets its lines late.
// Commands that show a fault may end with another code than 0.
func (m *machine) shows(hint, begin, words string) {
	m.t.Helper()
	command := m.commandIn(hint, begin)
	m.await(command+" shows "+words, func() bool {
		output, _ := exec.Command("sh", "-c", command).CombinedOutput()
		return strings.Contains(string(output), words)
	})
}

// failing is a unit's program that says why it ends.
const failing = "ExecStart=\nExecStart=/bin/sh -c 'echo the reason; sleep 1; exit 1'\n"

// withAgent is a machine with the package, and an agent.toml that has a sealed key and these tables.
func withAgent(t *testing.T, tables string) *machine {
	t.Helper()
	m := newMachine(t)
	m.installPackage()
	m.write("/etc/omen-agent/root.pem", string(m.ca.RootPEM))
	t.Cleanup(func() { must.OK(m.t, os.Remove("/etc/omen-agent/root.pem")) })
	m.write(configFile, "[pki]\nanchor = \"/etc/omen-agent/root.pem\"\n[[certificate]]\nname = \"tenant\"\nprofile = \"keylime-tenant\"\n"+
		"common_name = \"tenant.keylime.test\"\n"+tables)
	t.Cleanup(func() { m.systemctl("stop", agentService, unsealService) })
	return m
}

// The doctor's commands show why the agent's unit does not run, and start it.
func TestHintsForAgentUnit(t *testing.T) {
	m := withAgent(t, "")
	m.dropIn(agentService, "[Service]\nExecStart=\n")
	m.shows(m.diagnosed("agent-service", doctor.Problem, "systemd cannot load it"), "systemd-analyze", "ExecStart=")

	m.dropIn(agentService, "[Service]\nType=exec\nRestart=no\n"+failing)
	m.systemctl("start", agentService)
	m.await("failed", func() bool { return m.show(agentService, "ActiveState") == "failed" })
	hint := m.diagnosed("agent-service", doctor.Problem, "it has failed")
	m.shows(hint, "journalctl", "the reason")
	m.dropIn(agentService, lasting)
	m.pasted(m.commandIn(hint, "systemctl restart"))
	m.diagnosed("agent-service", doctor.OK, "enabled, and active since")

	m.write("/etc/systemd/system/"+agentService+".d/60-more.conf", "[Service]\nEnvironment=MORE=1\n")
	m.pasted(m.commandIn(m.diagnosed("daemon-reload", doctor.Warning, agentService+": it or agent.toml has changed"), "systemctl daemon-reload && systemctl restart"))
	m.diagnosed("daemon-reload", doctor.OK, agentService)

	m.dropIn(agentService, "[Service]\nType=exec\n"+strings.Replace(failing, "the reason", "another reason", 1))
	m.systemctl("restart", agentService)
	m.await("auto-restart", func() bool { return m.show(agentService, "SubState") == "auto-restart" })
	m.shows(m.diagnosed("agent-service", doctor.Problem, "it keeps stopping"), "journalctl", "another reason")
}

// The doctor's commands show why the unit that unseals has failed, and have it run.
func TestHintsForUnsealUnit(t *testing.T) {
	m := withAgent(t, "")
	m.systemctl("mask", unsealService)
	m.pasted(m.diagnosed("unseal-service", doctor.Warning, "it is masked"))
	m.diagnosed("unseal-service", doctor.OK, "enabled")

	const always = "[Unit]\nConditionPathExists=\n[Service]\n"
	m.dropIn(unsealService, always+failing)
	m.systemctl("start", "--no-block", unsealService)
	m.await("failed", func() bool { return m.show(unsealService, "ActiveState") == "failed" })
	hint := m.diagnosed("unseal-service", doctor.Warning, "it failed")
	m.shows(hint, "journalctl", "the reason")
	m.dropIn(unsealService, always+"ExecStart=\nExecStart=/usr/bin/true\n")
	m.pasted(m.commandIn(hint, "systemctl restart"))
	m.diagnosed("unseal-service", doctor.OK, "enabled")
}

// The list of units has the name that agent.toml has misspelled.
func TestHintForUnknownUnit(t *testing.T) {
	m := withAgent(t, "[openbao]\naddresses = [\"https://127.0.0.1:1\"]\nca_file = \"/etc/omen-agent/root.pem\"\nrole = \"keylime\"\n"+
		"[[certificate]]\nname = \"web\"\nprofile = \"general\"\nusage = \"server\"\ncommon_name = \"web.test\"\n"+
		"[certificate.files]\nfolder = \"/srv/omen-web\"\n[certificate.service]\nunit = \"keylime_agnet.service\"\n")
	output, _ := exec.Command("omen-agent", "config", "check").CombinedOutput()
	m.shows(string(output), "systemctl list-unit-files", agentUnit)
}

// hintOf returns the hint of an error that has these words.
func (m *machine) hintOf(err error, words string) string {
	m.t.Helper()
	if err == nil || !strings.Contains(err.Error(), words) {
		m.t.Fatalf("no %q in %v", words, err)
	}
	return errhint.Of(err)
}

// A unit that was masked, for good or until the next boot, can be used after the hint.
func TestHintsForMaskedUnit(t *testing.T) {
	for _, mask := range [][]string{{"mask"}, {"mask", "--runtime"}} {
		t.Run(strings.Join(mask, " "), func(t *testing.T) {
			m := newMachine(t)
			m.systemctl(append(mask, agentUnit)...)
			t.Cleanup(func() { m.systemctl("unmask", "--runtime", agentUnit) })
			m.pasted(m.commandIn(m.hintOf(m.renew(m.agentItem()).err, "is masked"), "systemctl unmask"))
			m.start(agentUnit)
			m.renewed(m.agentItem())
		})
	}
}

// The commands in the hints about a service show what is wrong with it.
func TestHintsForService(t *testing.T) {
	m := newWeb(t)
	_, err := service.Find(t.Context(), service.Spec{Root: "/", Unit: "omen-none.service"})
	m.shows(m.hintOf(err, "is not loaded"), "systemctl status", "could not be found")

	s := m.play(webUnit, "[Service]\nType=notify\n"+failing)
	m.shows(m.hintOf(s.Restart(t.Context()), webUnit), "journalctl", "the reason")
	m.shows(m.hintOf(s.Alive(t.Context()), "not running"), "journalctl", "the reason")

	const file = "/run/systemd/system/" + webUnit
	m.write(file, "[Service]\nExecStart=/usr/bin/omen-none\n")
	m.systemctl("daemon-reload")
	hint := m.hintOf(m.renew(m.webItem(install.ActRestart)).err, "/usr/bin/omen-none")
	m.shows(hint, "systemctl cat", "ExecStart=/usr/bin/omen-none")
	m.write(file, serving(webFiles, ""))
	m.pasted(m.commandIn(hint, "systemctl daemon-reload"))
	m.renewed(m.webItem(install.ActRestart))

	const script = "/srv/omen-no-interpreter"
	m.write(script, "#!/usr/bin/omen-none\n")
	if err := os.Chmod(script, 0o755); err != nil {
		t.Fatal(err)
	}
	failed := reloadBy(t.Context(), t, script)
	m.shows(m.hintOf(failed, "exit status 203"), "journalctl", "No such file or directory")
}

// systemd refuses to read its units while /run, a tmpfs of the container's own, is almost full.
func TestHintForRefusedReload(t *testing.T) {
	m := newMachine(t)
	m.pasted("mount -o remount,size=$(($(df --output=used /run | tail -n 1) + 4096))k /run")
	t.Cleanup(func() { m.run("mount", "-o", "remount,size=20%", "/run") })
	m.shows(m.hintOf(service.ReadAgain(t.Context()), "systemd: "), "systemctl daemon-reload", "not enough space")
}

// The agent is told to end while a service takes long to start.
func TestHintsForJob(t *testing.T) {
	m := newWeb(t)
	s := m.play(webUnit, "[Service]\nType=notify\nExecStart=\nExecStart=/bin/sh -c 'echo it waits; exec sleep infinity'\n")
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.Restart(ctx) }()
	m.await("activating", func() bool { return m.show(webUnit, "SubState") == "start" })
	cancel()
	waiting := m.hintOf(<-ended, "context canceled")
	m.shows(waiting, "systemctl list-jobs", webUnit)
	m.shows(waiting, "journalctl", "it waits")
}
