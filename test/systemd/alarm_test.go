// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	tellProgram = "/srv/omen-tell"
	toldFile    = "/usr/omen-told" // the sandbox cannot write there
)

// alarmConfig is that of a host whose TPM is missing, so that nothing gets installed. Its most urgent
// alarm is that the CA of the tests ends within a day.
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
command = ["` + tellProgram + `", "$HOME %n"]
[[certificate]]
name = "tenant"
profile = "keylime-tenant"
common_name = "tenant.keylime.test"
`

func (m *machine) tellsBy(script string) {
	m.t.Helper()
	m.write(tellProgram, "#!/bin/sh\n"+script)
	must.OK(m.t, os.Chmod(tellProgram, 0o755))
	m.t.Cleanup(func() {
		must.OK(m.t, os.RemoveAll(tellProgram))
		must.OK(m.t, os.RemoveAll(toldFile))
	})
}

func (m *machine) awaitNoAlarmUnit() {
	m.t.Helper()
	m.await("no unit of a command is left", func() bool {
		return m.run("systemctl", "list-units", "--all", "--plain", "--no-legend", "omen-agent-alarm-*") == ""
	})
}

// TestAlarmReachesSomebody has the agent of the package, in its unit, run the command.
func TestAlarmReachesSomebody(t *testing.T) {
	m := newMachine(t)
	m.installPackage()
	m.write("/etc/omen-agent/root.pem", string(m.ca.RootPEM))
	t.Cleanup(func() { must.OK(m.t, os.Remove("/etc/omen-agent/root.pem")) })
	m.tellsBy(`echo "$1|$OMEN_HOST|$OMEN_LEVEL|$OMEN_KIND|$OMEN_CERTIFICATE|$OMEN_REASON|$NOTIFY_SOCKET|$(cat /proc/self/cgroup)" >>` + toldFile)
	m.write(configFile, alarmConfig)
	m.systemctl("daemon-reload")
	t.Cleanup(func() { m.systemctl("stop", agentService) })
	m.systemctl("start", agentService)
	m.await("the journal has the run", func() bool {
		return strings.Contains(m.run("journalctl", "--no-pager", "_SYSTEMD_INVOCATION_ID="+m.show(agentService, "InvocationID")), "ran the alarm command")
	})
	host, err := os.Hostname()
	must.OK(m.t, err)
	told := read(t, toldFile)
	if !strings.HasPrefix(told, "$HOME %n|"+host+`|critical|ca||the CA "Book of Omens root" ends in `) || !strings.Contains(told, ": replace it||") ||
		!strings.Contains(told, "/system.slice/omen-agent-alarm-") {
		t.Errorf("told: %s", told)
	}

	all := m.run("sh", "-c", "omen-agent doctor --all 2>&1 || true")
	_, hint, _ := strings.Cut(all, tellProgram+": can be run; ")
	hint, _, found := strings.Cut(hint, " runs it")
	if !found || read(t, toldFile) != told {
		t.Fatalf("told: %s\n%s", read(t, toldFile), all)
	}
	if m.pasted(hint); !strings.Contains(read(t, toldFile), "|warning|test||this is a test") {
		t.Errorf("told: %s", read(t, toldFile))
	}
	m.tellsBy("echo no route >&2; exit 7")
	m.diagnosed("alarm", doctor.Problem, "exit status 7: no route")
	m.awaitNoAlarmUnit()
}

// TestAlarmOutsideSandbox runs commands from the agent's unit: words of servers arrive as they are,
// what a command leaves behind goes on, and one that hangs is ended with its children.
func TestAlarmOutsideSandbox(t *testing.T) {
	if sandboxed() {
		inAlarmSandbox(t)
		return
	}
	m := newMachine(t)
	m.installPackage()
	m.tellsBy(`printf %s "$OMEN_REASON" >` + toldFile + "\nsleep 1000 & echo $! >" + notes + "/mailer\n")
	m.write(configFile, sandboxConfig)
	m.runs(agentService, t.Name())
	mailer := strings.TrimSpace(read(t, notes+"/mailer"))
	if !alive(mailer) {
		t.Error("what the command left running has ended")
	}
	m.run("sh", "-c", "kill "+mailer)
	for _, pid := range strings.Fields(read(t, pids)) {
		m.await("a child of the command that hung ends", func() bool { return !alive(pid) })
	}
	m.awaitNoAlarmUnit()
}

func inAlarmSandbox(t *testing.T) {
	mayNot(t, toldFile)
	const reason = `100%n %% %H $HOME ${HOME} $$ "a" 'b' \ \n \x41 ; é`
	if err := (service.AlarmCommand{Words: []string{tellProgram}, Env: []string{"OMEN_REASON=" + reason}, Patience: time.Minute}).Run(t.Context(), "/"); err != nil {
		t.Fatal(err)
	}
	if got := read(t, toldFile); got != reason {
		t.Errorf("got %q", got)
	}
	err := service.AlarmCommand{Words: []string{"/bin/sh", "-c", deafChildren + "echo hangs; wait"}, Patience: 5 * time.Second}.Run(t.Context(), "/")
	if err == nil || !strings.HasPrefix(err.Error(), "/bin/sh: killed after 5s") {
		t.Error(err)
	}
}
