// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// reloadConfig configures a reload command for a process that is identified by its PID file.
const reloadConfig = `[[certificate]]
name = "web"
profile = "general"
[certificate.files]
folder = "/srv/reload/omen"
[certificate.service]
reload = ["/srv/reload/leaves"]
pid_file = "` + servicePIDFile + `"
program = "sleep"
`

const servicePIDFile = "/run/omen-told.pid"

// reloadScripts holds the test's reload commands, keyed by file name. Some append the PIDs of their
// children to pidsFile.
var reloadScripts = map[string]string{
	// systemd would expand these characters in a unit file.
	"$HOME %n ${USER} \"'": `#!/bin/sh
printf '%s\0' "$0" "$@" >/etc/omen-reloaded
{ pwd; umask; env; } >/usr/omen-reloaded
cat /proc/self/cgroup >/srv/omen-reloaded
`,
	"fails":   "#!/bin/sh\nhead -c 300000 /dev/zero | tr '\\0' x\nprintf '\\033[1mbad\\nconfiguration' >&2\nexit 3\n",
	"killed":  "#!/bin/sh\nkill -TERM $$\n",
	"no such": "#!/nonexistent\n",
	"leaves":  "#!/bin/sh\n" + stubbornChildrenScript + "exit 0\n",
}

const pidsFile = scratchDir + "/pids"

// stubbornChildrenScript is a shell snippet that starts two processes that ignore SIGTERM. One of
// them runs in its own session.
const stubbornChildrenScript = "(trap '' TERM; exec sleep 1000) & echo $! >>" + pidsFile + "\n" +
	"setsid sh -c \"trap '' TERM; echo \\$\\$ >>" + pidsFile + "; exec sleep 1000\" &\nwhile [ $(wc -l <" + pidsFile + ") -lt 2 ]; do :; done\n"

// TestReloadCommandRunsOutsideSandbox runs reload commands from the agent's unit. The unit is
// Type=oneshot here, so its start job is still pending. The commands must run outside the sandbox,
// while the unit stays inside.
func TestReloadCommandRunsOutsideSandbox(t *testing.T) {
	if inSandbox() {
		checkReloadFromSandbox(t)
		return
	}
	f := newFixture(t)
	f.installPackage()
	f.installReloadScripts()
	f.writeFile(configFile, reloadConfig)
	f.startPIDFileService()
	f.writeFile("/etc/systemd/system/"+agentService+".d/91-oneshot.conf", "[Service]\nType=oneshot\n")
	f.runTestInUnit(agentService, t.Name())
	f.wantProperties(agentService, map[string]string{"ProtectSystem": "yes", "NoNewPrivileges": "yes", "PrivateDevices": "yes", "ProtectProc": "default"})
	content, err := os.ReadFile(pidsFile)
	must.OK(f.t, err)
	childPIDs := strings.Fields(string(content))
	if len(childPIDs) != 2 || !isAlive(childPIDs[0]) || !isAlive(childPIDs[1]) {
		t.Errorf("the command's background processes were killed: %v", childPIDs)
	}
	f.run("sh", "-c", "kill -KILL "+strings.Join(childPIDs, " "))
	f.waitFor("the commands' transient units are gone", func() bool {
		return f.run("systemctl", "list-units", "--all", "--plain", "--no-legend", "omen-agent-reload-*") == ""
	})
}

func (f *fixture) installReloadScripts() {
	f.t.Helper()
	createdPaths := []string{"/srv/reload", "/etc/omen-reloaded", "/usr/omen-reloaded", "/srv/omen-reloaded"}
	f.t.Cleanup(func() {
		for _, path := range createdPaths {
			must.OK(f.t, os.RemoveAll(path))
		}
	})
	for name, text := range reloadScripts {
		path := filepath.Join("/srv/reload", name)
		f.writeFile(path, text)
		must.OK(f.t, os.Chmod(path, 0o755))
	}
}

// startPIDFileService starts a process that can be identified only by its executable, and writes
// servicePIDFile. The process runs as a different user and has a custom argv[0].
func (f *fixture) startPIDFileService() {
	f.t.Helper()
	const unit = "omen-told.service"
	f.run("systemd-run", "--unit="+unit, "--uid=nobody", "/bin/bash", "-c", "exec -a 'web: master' sleep 1000")
	f.t.Cleanup(func() {
		f.systemctl("stop", unit)
		must.OK(f.t, os.RemoveAll(servicePIDFile))
	})
	pid := f.unitProperty(unit, "MainPID")
	f.waitFor("the process runs sleep", func() bool {
		path, err := os.Readlink("/proc/" + pid + "/exe")
		return err == nil && filepath.Base(path) == "sleep"
	})
	f.writeFile(servicePIDFile, pid)
}

func reloadWithCommand(ctx context.Context, t *testing.T, command ...string) error {
	t.Helper()
	s, err := service.Find(ctx, service.Spec{Root: "/", Reload: service.Reload{Command: command}})
	must.OK(t, err)
	defer s.Close()
	return s.Reload(ctx, service.Reload{})
}

func checkReloadFromSandbox(t *testing.T) {
	wantReadOnly(t, "/usr/omen-reloaded")
	t.Run("arguments and environment", checkReloadArgsAndEnv)
	t.Run("fails", checkReloadErrors)
	t.Run("background processes", func(t *testing.T) {
		if err := reloadWithCommand(t.Context(), t, "/srv/reload/leaves"); err != nil {
			t.Error(err)
		}
	})
	t.Run("PID file", func(t *testing.T) {
		s, err := service.Find(t.Context(), service.Spec{Root: "/", Program: "sleep", PIDFile: servicePIDFile, Reload: service.Reload{Command: []string{"/srv/reload/leaves"}}})
		if err == nil {
			err = s.Alive(t.Context())
		}
		if err != nil {
			t.Error(err)
		}
	})
	wantReadOnly(t, "/usr/omen-reloaded")
}

// checkReloadArgsAndEnv checks that a reload command receives its arguments unmodified, and
// inherits neither the agent's environment nor its cgroup.
func checkReloadArgsAndEnv(t *testing.T) {
	command := []string{
		"/srv/reload/$HOME %n ${USER} \"'", "a b", "100%n %% %H %", "$HOME", "${HOME}", "$HOME/x ${HOME}x $$ $ $$$", "$@",
		`"quoted" 'single' \ back\n \x41`, "", "; rm -rf `b` | >", "tab\tnew\nline", "é", "-x", "@y",
	}
	must.OK(t, reloadWithCommand(t.Context(), t, command...))
	if got := readFile(t, "/etc/omen-reloaded"); got != strings.Join(command, "\x00")+"\x00" {
		t.Errorf("got %q", got)
	}
	got := strings.Split(strings.TrimSpace(readFile(t, "/usr/omen-reloaded")), "\n")
	if got[0] != "/" || got[1] != "0022" {
		t.Errorf("working directory %s, umask %s", got[0], got[1])
	}
	for _, line := range got[2:] {
		switch name, _, _ := strings.Cut(line, "="); name {
		case "PATH", "LANG", "INVOCATION_ID", "SYSTEMD_EXEC_PID", "PWD":
		case "HOME", "USER", "LOGNAME":
			if !strings.HasSuffix(line, "root") {
				t.Error(line)
			}
		default:
			t.Errorf("unexpected environment variable %s", line)
		}
	}
	if cgroups := readFile(t, "/srv/omen-reloaded"); !strings.Contains(cgroups, "/system.slice/omen-agent-reload-") || strings.Contains(cgroups, agentService) {
		t.Errorf("the command ran in cgroup %s", cgroups)
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must.OK(t, err)
	return string(text)
}

func checkReloadErrors(t *testing.T) {
	for name, want := range map[string]string{"fails": "exit status 3: ", "killed": "signal: terminated", "no such": "exit status 203"} {
		err := reloadWithCommand(t.Context(), t, "/srv/reload/"+name)
		if err == nil || !strings.HasPrefix(err.Error(), "reload with /srv/reload/"+name+": "+want) {
			t.Errorf("%s: %.200v", name, err)
			continue
		}
		if len(err.Error()) > 1000 || strings.ContainsAny(err.Error(), "\x1b\n") || name == "fails" && !strings.HasSuffix(err.Error(), "x\uFFFD[1mbad configuration") {
			t.Errorf("%s: %d bytes: %q", name, len(err.Error()), err)
		}
		// The journal contains the cause only if systemd could not execute the command.
		if strings.HasPrefix(errhint.Of(err), "journalctl -u omen-agent-reload-") != (name == "no such") {
			t.Errorf("%s: hint %q", name, errhint.Of(err))
		}
	}
}
