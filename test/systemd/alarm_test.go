// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	alarmProgram    = "/srv/omen-tell"
	alarmOutputFile = "/usr/omen-told" // read-only in the agent's sandbox
)

// alarmConfig configures a host whose TPM is missing, so no certificate is installed. The host's
// most urgent alarm is that the test CA expires within a day.
const alarmConfig = `[openbao]
addresses = ["https://127.0.0.1:1"]
ca_file = "/etc/omen-agent/root.pem"
role = "hosts"
[pki]
anchor = "/etc/omen-agent/root.pem"
[tpm]
device = "unix:/run/no-tpm"
[boot]
hold = "0s"
[alarm]
command = ["` + alarmProgram + `", "$HOME %n"]
[[certificate]]
name = "tenant"
profile = "keylime-tenant"
common_name = "tenant.keylime.test"
`

func (f *fixture) installAlarmScript(script string) {
	f.t.Helper()
	f.writeFile(alarmProgram, "#!/bin/sh\n"+script)
	must.OK(f.t, os.Chmod(alarmProgram, 0o755))
	f.t.Cleanup(func() {
		must.OK(f.t, os.RemoveAll(alarmProgram))
		must.OK(f.t, os.RemoveAll(alarmOutputFile))
	})
}

func (f *fixture) waitForAlarmUnitsGone() {
	f.t.Helper()
	f.waitFor("the commands' transient units are gone", func() bool {
		return f.run("systemctl", "list-units", "--all", "--plain", "--no-legend", "omen-agent-alarm-*") == ""
	})
}

// TestAgentUnitRunsAlarmCommand checks that the packaged agent runs the alarm command from its
// unit, and that "omen-agent doctor" can test the command.
func TestAgentUnitRunsAlarmCommand(t *testing.T) {
	f := newFixture(t)
	f.installPackage()
	f.writeFile("/etc/omen-agent/root.pem", string(f.ca.RootPEM))
	t.Cleanup(func() { must.OK(f.t, os.Remove("/etc/omen-agent/root.pem")) })
	f.installAlarmScript(`echo "$1|$OMEN_HOST|$OMEN_LEVEL|$OMEN_KIND|$OMEN_CERTIFICATE|$OMEN_REASON|$NOTIFY_SOCKET|$(cat /proc/self/cgroup)" >>` + alarmOutputFile)
	f.writeFile(configFile, alarmConfig)
	f.systemctl("daemon-reload")
	t.Cleanup(func() { f.systemctl("stop", agentService) })
	f.systemctl("start", agentService)
	f.waitFor("the agent logs the alarm command", func() bool {
		return strings.Contains(f.run("journalctl", "--no-pager", "_SYSTEMD_INVOCATION_ID="+f.unitProperty(agentService, "InvocationID")), "ran the alarm command")
	})
	host, err := os.Hostname()
	must.OK(f.t, err)
	alarmOutput := readFile(t, alarmOutputFile)
	if !strings.HasPrefix(alarmOutput, "$HOME %n|"+host+`|critical|ca||the CA "Book of Omens root" expires in `) || !strings.Contains(alarmOutput, "m||") ||
		!strings.Contains(alarmOutput, "/system.slice/omen-agent-alarm-") {
		t.Errorf("unexpected alarm output: %s", alarmOutput)
	}

	doctorOutput := f.run("sh", "-c", "omen-agent doctor --all 2>&1 || true")
	_, hint, _ := strings.Cut(doctorOutput, alarmProgram+`: is executable; to send a test alert, run "`)
	hint, _, found := strings.Cut(hint, `"`)
	if !found || readFile(t, alarmOutputFile) != alarmOutput {
		t.Fatalf("doctor ran the command or printed no hint; alarm output: %s\n%s", readFile(t, alarmOutputFile), doctorOutput)
	}
	f.runShell(hint)
	if !strings.Contains(readFile(t, alarmOutputFile), "|warning|test||this is a test") {
		t.Errorf("unexpected alarm output: %s", readFile(t, alarmOutputFile))
	}
	f.installAlarmScript("echo no route >&2; exit 7")
	f.wantDiagnosis("alarm", doctor.Problem, "exit status 7: no route")
	f.waitForAlarmUnitsGone()
}

// TestAlarmCommandRunsOutsideSandbox runs alarm commands from the agent's unit. Text from servers
// must reach the command unmodified, and the command's background processes must survive. A command
// that hangs must be killed together with its children.
func TestAlarmCommandRunsOutsideSandbox(t *testing.T) {
	if inSandbox() {
		checkAlarmFromSandbox(t)
		return
	}
	f := newFixture(t)
	f.installPackage()
	f.installAlarmScript(`printf %s "$OMEN_REASON" >` + alarmOutputFile + "\nsleep 1000 & echo $! >" + scratchDir + "/mailer\n")
	f.writeFile(configFile, sandboxConfig)
	f.runTestInUnit(agentService, t.Name())
	mailerPID := strings.TrimSpace(readFile(t, scratchDir+"/mailer"))
	if !isAlive(mailerPID) {
		t.Error("the command's background process was killed")
	}
	f.run("sh", "-c", "kill "+mailerPID)
	for _, pid := range strings.Fields(readFile(t, pidsFile)) {
		f.waitFor("the children of the hung command exit", func() bool { return !isAlive(pid) })
	}
	f.waitForAlarmUnitsGone()
}

func checkAlarmFromSandbox(t *testing.T) {
	wantReadOnly(t, alarmOutputFile)
	const reason = `100%n %% %H $HOME ${HOME} $$ "a" 'b' \ \n \x41 ; é`
	must.OK(t, (service.AlarmCommand{Words: []string{alarmProgram}, Env: []string{"OMEN_REASON=" + reason}, Patience: time.Minute}).Run(t.Context(), "/"))
	if got := readFile(t, alarmOutputFile); got != reason {
		t.Errorf("got %q", got)
	}
	err := service.AlarmCommand{Words: []string{"/bin/sh", "-c", stubbornChildrenScript + "echo hangs; wait"}, Patience: 5 * time.Second}.Run(t.Context(), "/")
	if err == nil || !strings.HasPrefix(err.Error(), "/bin/sh: killed after 5s") {
		t.Error(err)
	}
}
