// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

const loginMessage, logoutMessage = "Accepted publickey", "Disconnected from user"

func runThreeCommands(t *testing.T, runner *hostRunner) {
	t.Helper()
	for range 3 {
		if output, err := runner.run(t.Context(), strings.NewReader("input"), []string{"cat"}); err != nil || string(output) != "input" {
			t.Fatalf("got %q, %v", output, err)
		}
	}
}

func (s *testSSHServer) waitForLogout(t *testing.T, timeout time.Duration) {
	t.Helper()
	wait.For(t, timeout, "the logout", func() bool { return s.countInLog(t, logoutMessage) > 0 })
}

func TestCommandsShareLogin(t *testing.T) {
	for _, tc := range []struct {
		name, config, flags, tempDir string
		jump                         bool
		wantLogins                   int
	}{
		{name: "default", wantLogins: 1},
		{name: "jump host", jump: true, wantLogins: 2},
		{name: "long TMPDIR", tempDir: strings.Repeat("x", 80), wantLogins: 1},
		{name: "token in TMPDIR", tempDir: "%z", wantLogins: 1},
		{name: "master keeps stderr", flags: "-v", wantLogins: 1},
		{name: "no ControlPersist", config: "ControlMaster auto\nControlPath ${TMPDIR}/own\n", wantLogins: 1},
		{name: "turned off", config: "ControlPath none\n", wantLogins: 3},
	} {
		t.Run(tc.name, func(t *testing.T) {
			server := startSSHServer(t)
			server.addToKnownHosts(t)
			server.appendClientConfig(t, tc.config)
			server.wrapSSH(t, tc.flags)
			if tc.jump {
				server.useAsJumpHost(t)
			}
			t.Setenv("TMPDIR", server.tempDir+"/"+tc.tempDir)
			must.OK(t, os.MkdirAll(os.TempDir(), 0o700))
			client := new(Client)
			runThreeCommands(t, client.runnerFor(server.host))
			client.Disconnect(t.Context(), server.host)
			server.waitForLogout(t, controlPersist/2)
			if logins, left := server.countInLog(t, loginMessage), server.socketDirs(t); logins != tc.wantLogins || len(left) > 0 {
				t.Errorf("got %d logins, want %d; left behind: %q", logins, tc.wantLogins, left)
			}
		})
	}
}

func TestOperatorsMasterIsUsedAndLeftOpen(t *testing.T) {
	for _, config := range []string{"", "ControlMaster yes\n", "ControlMaster auto\nControlPersist 60\n"} {
		server := startSSHServer(t)
		server.addToKnownHosts(t)
		server.appendClientConfig(t, config+"ForwardAgent yes\nControlPath "+server.tempDir+"/socket\n")
		startSSHAgent(t)
		runner := newHostRunner(server.host)
		must.OK(t, exec.Command("ssh", append([]string{"-fN", "-o", "ControlMaster=yes"}, runner.destination()...)...).Run())
		t.Cleanup(func() { (&connection{dir: server.tempDir}).close(t.Context()) })
		if agent := must.Get(runner.runScript(t.Context(), nil, `printf %s "$SSH_AUTH_SOCK"`))(t); len(agent) > 0 {
			t.Errorf("%q: the SSH agent is forwarded", config)
		}
		runner.disconnect(t.Context())
		if logins, running := server.countInLog(t, loginMessage), hasRunningMaster(t.Context(), runner.destination()); logins != 1 || !running {
			t.Errorf("%q: %d logins, master is running: %t", config, logins, running)
		}
	}
}

func TestServerRefusesSecondSession(t *testing.T) {
	server := startSSHServer(t, "MaxSessions 1")
	server.addToKnownHosts(t)
	runner := newHostRunner(server.host)
	runThreeCommands(t, runner)
	// Occupy the only session of the shared connection.
	blocker := runner.command(t.Context(), []string{"cat"})
	input := must.Get(blocker.StdinPipe())(t)
	output := must.Get(blocker.StdoutPipe())(t)
	must.OK(t, blocker.Start())
	defer blocker.Wait()
	defer input.Close()
	must.Get(output.Read(make([]byte, 1)))(t)
	runThreeCommands(t, runner)
	_, err := runner.runScript(t.Context(), nil, "echo no space >&2; exit 7")
	checkError(t, err, "no space", "")
}

func TestServerRefusesAllSessions(t *testing.T) {
	server := startSSHServer(t, "MaxSessions 0")
	server.addToKnownHosts(t)
	checkError(t, new(Client).Report(t.Context(), server.host), "open failed", "check that you can log in")
}

func TestServerDropsReusedConnection(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.forceCommand(t, `mkdir "$0.$PPID" || exec kill -9 $PPID; eval "$SSH_ORIGINAL_COMMAND"`)
	runThreeCommands(t, newHostRunner(server.host))
}

func TestStartedCommandIsNotRepeated(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.installScript(t, "omen-agent", `echo >>"$0.runs"; kill -9 $$`)
	checkError(t, new(Client).Report(t.Context(), server.host), "the command was killed", "")
	if runs := must.Get(os.ReadFile(server.binDir + "/omen-agent.runs"))(t); len(runs) != 1 {
		t.Errorf("the command ran %d times", len(runs))
	}
}

func TestRefusedLoginIsNotRepeated(t *testing.T) {
	server := startSSHServer(t, "DenyUsers root")
	server.addToKnownHosts(t)
	checkError(t, new(Client).Report(t.Context(), server.host), "Permission denied", "ssh_user")
	if attempts := server.countInLog(t, "listed in DenyUsers"); attempts != 1 {
		t.Errorf("got %d attempts", attempts)
	}
}

func TestCancellationClosesConnectionAtOnce(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.installScript(t, "omen-agent", `echo 'msg="waiting for it" service=nginx' >&2; exec tail -f -s 0.1 --pid=$PPID /dev/null >/dev/null`)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var cancelled time.Time
	client := &Client{OnWait: func(_, _ string) { cancelled = time.Now(); cancel() }}
	if err := client.Report(ctx, server.host); !errors.Is(err, context.Canceled) || time.Since(cancelled) >= pipeTimeout {
		t.Errorf("got %v after %s", err, time.Since(cancelled))
	}
	server.waitForLogout(t, controlPersist/2)
}

func TestIdleMasterLastsAsLongAsOmen(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	waiting, killed := newHostRunner(server.host), newHostRunner(server.host)
	runThreeCommands(t, waiting)
	runThreeCommands(t, killed)
	killed.connection.lease.Close() // as the kernel does when omen dies
	server.waitForLogout(t, time.Minute)
	runThreeCommands(t, waiting)
	if logins := server.countInLog(t, loginMessage); logins != 2 {
		t.Errorf("got %d logins for two runners", logins)
	}
}

// The container of Keylime's tenant may mount /tmp. "make test-unprivileged" repeats this test as a user
// who cannot write to /run.
func TestControlSocketIsNeverInTmp(t *testing.T) {
	inTmp := must.Get(os.MkdirTemp("/tmp", "omen-test-"))(t)
	t.Cleanup(func() { must.OK(t, os.RemoveAll(inTmp)) })
	outside := must.Get(createPrivateDir())(t)
	t.Cleanup(func() { must.OK(t, os.RemoveAll(outside)) })
	must.OK(t, os.Symlink(inTmp, outside+"/symlink"))

	for _, tempDir := range []string{"", "/tmp", inTmp, outside + "/symlink", outside + "/missing", outside} {
		t.Setenv("TMPDIR", tempDir)
		dir := must.Get(createPrivateDir())(t)
		resolved := must.Get(filepath.EvalSymlinks(dir))(t)
		must.OK(t, os.Remove(dir))
		if strings.HasPrefix(resolved, "/tmp/") {
			t.Errorf("with TMPDIR=%s, the socket is in %s", tempDir, resolved)
		}
		if tempDir == outside && filepath.Dir(dir) != outside {
			t.Errorf("with TMPDIR=%s, the socket is in %s", tempDir, dir)
		}
	}
}
