// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/releases"
)

const (
	pinsSection = "Pin the Keylime agent's settings"
	listPins    = "ls /etc/systemd/system/*.d/50-omen-login-key.conf"

	// overrideSettings makes an agent without pins stay root, open two of root's files, and mount a tmpfs elsewhere.
	overrideSettings = `runuser -u keylime -- sh -ec 'mkdir /var/lib/keylime/other; cd /etc/keylime/agent.conf.d; chmod u+w .; cat >60-user.conf' <<END
[agent]
run_as = ""
ima_ml_path = "/etc/omen-agent/login.key"
measuredboot_ml_path = "/etc/shadow"
secure_size = "7m"
keylime_dir = "/var/lib/keylime/other"
END`
)

// installRelease replaces packages on a host with those of a released build.
func (e *keylimeEnv) installRelease(h *debianHost, commit string, packages ...string) {
	t := e.t
	t.Helper()
	build := exec.CommandContext(t.Context(), filepath.Join(e.tools.Module, "test/setup/released-packages.sh"), commit)
	dir := strings.TrimSpace(string(must.Get(build.Output())(t)))
	for _, name := range packages {
		files := must.Get(filepath.Glob(dir + "/" + name + "_*.deb"))(t)
		must.OK(t, exec.CommandContext(t.Context(), "cp", files[0], filepath.Join(h.RootDir(), "root/released.deb")).Run())
		h.mustRun("dpkg --install released.deb")
	}
}

// The pull agent has Keylime's default settings, and got its login key from a build without pins.
func TestLoginKeyConfinesPullAgent(t *testing.T) {
	e := newKeylimeEnvWithoutAgent(t)
	n := e.addNodeWithoutOmen("node1")
	e.installRelease(e.debianHost, releases.Preview4, "omen-agent")
	e.installRelease(n.debianHost, releases.Preview4, "omen-agent")
	n.mustRun("rm /etc/keylime/agent.conf.d/10-ima.conf && mount -t tmpfs none /sys/kernel/security && ln -s " + filepath.Dir(imaList) + " /sys/kernel/security/ima")
	uuid := e.attestFreshHosts(n, pullFleet+"login_key = true\n")

	const invocations = "systemctl show --value -p InvocationID keylime_agent keylime_verifier keylime_registrar"
	before := e.mustRun(invocations) + n.mustRun(invocations)
	e.expect(0, "omen apply bao node1 --yes --package omen-agent_*.deb")
	n.waitForOutput(listPins, debian.KeylimePushAgentService)
	e.waitForAttestations(uuid)
	e.waitForNoProblems()
	if after := e.mustRun(invocations) + n.mustRun(invocations); after != before {
		t.Errorf("the upgrade has restarted a Keylime service:\n%s\n%s", before, after)
	}

	e.wantConfined(n, debian.KeylimeAgentService, uuid, "omen-agent renew")

	e.expect(0, "sed -i 's/login_key = true/login_key = false/' fleet.toml && omen apply node1 --yes")
	n.expect(2, listPins)
	n.mustRun("systemctl restart " + debian.KeylimeAgentService)
	n.waitForSuccess("grep keylime/other /proc/mounts") // the overrides would have worked
}

// The push agent reads its IMA log from a path of the site's own.
func TestLoginKeyConfinesPushAgent(t *testing.T) {
	e := newKeylimeEnv(t)
	n := e.addNode("node1")
	n.shortenPushRetries()
	uuid := e.attestFreshHosts(n, pushFleet+"login_key = true\n")
	e.waitForNoProblems()
	e.expect(0, "omen status", "note: .*does not confine")
	n.expect(2, listPins)

	e.runPage(n, page{path: "docs/reference/keylime.md", sections: []string{pinsSection}, values: map[string]string{debian.KeylimeAgentService: debian.KeylimePushAgentService}})
	e.wantConfined(n, debian.KeylimePushAgentService, uuid, "omen-agent renew && systemctl restart "+debian.KeylimePushAgentService)

	n.mustRun("systemctl stop omen-agent && omen-agent uninstall")
	n.expect(2, listPins)
}

// wantConfined changes all five settings as the user keylime, and then runs a command that restarts the unit.
func (e *keylimeEnv) wantConfined(n keylimeNode, unit, uuid, restart string) {
	e.t.Helper()
	n.mustRun("systemd-tmpfiles --create keylime.conf") // upstream's rules give /etc/keylime to that user
	n.mustRun(overrideSettings)
	mainPID := "systemctl show --value -p MainPID " + unit
	previous := n.mustRun(mainPID)
	n.expect(0, restart)
	e.waitForAttestations(uuid)
	pid := n.mustRun(mainPID)
	if pid == previous {
		e.t.Fatalf("%s has not restarted", unit)
	}
	n.expect(0, "ps -o user= -p "+pid, "^keylime")
	n.expect(1, "ls -l /proc/"+pid+"/fd | grep -e login.key -e shadow")
	n.expect(1, "grep -e keylime/other -e size=7168k /proc/mounts")
	n.expect(0, "omen-agent doctor --check keylime-agent-pins", "run_as", "ima_ml_path", "measuredboot_ml_path", "secure_size", "keylime_dir")
	e.waitForNoProblems()
	e.expect(1, "omen status | grep confine")
}
