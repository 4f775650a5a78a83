// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// appendClientConfig appends lines to the operator's ssh_config.
func (server *testSSHServer) appendClientConfig(t *testing.T, lines string) {
	t.Helper()
	config, err := os.ReadFile(filepath.Join(server.configDir, "ssh_config"))
	must.OK(t, err)
	server.writeConfigFile(t, "ssh_config", string(config)+lines)
}

// Neither a RemoteCommand in ssh_config nor a login shell that prints a banner may change a
// command's output.
func TestRunReturnsOnlyCommandOutput(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.appendClientConfig(t, "RemoteCommand tmux\n")
	server.forceCommand(t, `printf 'Welcome {'; eval "$SSH_ORIGINAL_COMMAND"`)
	if output, err := newHostRunner(server.host).run(t.Context(), nil, []string{"echo", "{}"}); err != nil || string(output) != "{}\n" {
		t.Errorf("%q, %v", output, err)
	}
}

// TestRunWithSudoRequireTTY checks that under sudo's requiretty a command still
// receives all of its input, keeps stdout and stderr separate, and returns its exit code. Only the
// first command may be rejected by sudo.
func TestRunWithSudoRequireTTY(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.installScript(t, "sudo", `true 2>/dev/null </dev/tty || { echo >>"$0.refused"; head -c 9 >/dev/null; echo "sudo: you must have a TTY" >&2; exit 1; }
shift 2; exec "$@"`)
	// The test server accepts only root, so an ssh wrapper overrides the user.
	server.wrapSSH(t, "-l root")
	server.host.SSH.User = "ada"
	client := new(Client)
	content := strings.Repeat("\r\n~.\x03\x04\x00\xff", 100_000)
	if output, err := client.runnerFor(server.host).runScript(t.Context(), strings.NewReader(content), `echo warning >&2; cat; printf %s "$1"`, "it's $HOME"); string(output) != content+"it's $HOME" {
		t.Errorf("%d of %d bytes, %v", len(output), len(content), err)
	}
	_, err := client.runnerFor(server.host).runScript(t.Context(), nil, "echo no space >&2; exit 7")
	if e, ok := errors.AsType[*Error](err); !ok || e.Code != 7 || e.Message != "no space" {
		t.Error(err)
	}
	if refusals, _ := os.ReadFile(server.binDir + "/sudo.refused"); len(refusals) != 1 {
		t.Errorf("sudo has refused %d times", len(refusals))
	}
}

// The ssh process for a jump host does not inherit omen's options. It still must not prompt. ssh hides
// its error, so the hint has the command that shows it.
func TestUnknownJumpHostFailsWithoutPrompt(t *testing.T) {
	server := startSSHServer(t)
	server.appendClientConfig(t, fmt.Sprintf("Host behind\nHostName 127.0.0.1\nProxyJump jump\nHost jump\nHostName localhost\nAddressFamily inet\nPort %d\n", server.host.SSH.Port))
	server.installScript(t, "ask", "touch \"$0.asked\"; exit 1")
	t.Setenv("SSH_ASKPASS", server.binDir+"/ask")
	t.Setenv("SSH_ASKPASS_REQUIRE", "force")
	server.host.SSH.Host = "behind"
	_, err := newHostRunner(server.host).run(t.Context(), nil, []string{"true"})
	checkError(t, err, "Connection closed", "check that you can log in")
	if _, err := os.Stat(server.binDir + "/ask.asked"); err == nil {
		t.Error("ssh has asked a question")
	}
}

func TestCommandErrorExtractsMessageAndHint(t *testing.T) {
	runner := &hostRunner{target: fleet.SSHTarget{User: "ada", Host: "web3"}}
	for _, tc := range []struct {
		code                          int
		stderr, wantMessage, wantHint string
	}{
		{100, strings.Repeat("Reading\n", 50) + " package architecture (arm64) does not match\nErrors were encountered\n x.deb\nE: dpkg failed\n", "architecture (arm64)", ""},
		{1, "sudo: sorry, you must have a tty to run sudo\n", "tty", "Defaults:ada !requiretty"},
		{1, "sudo-rs: interactive authentication is required\n", "sudo-rs", "without a password"},
		{7, "** WARNING: connection is not using a post-quantum key exchange algorithm.\n", "exit code 7", ""},
		{3, "level=WARN msg=slow\nomen-agent: error: refused\nGoodbye\n", "refused", ""},
		{255, "ada@web3: Permission denied (publickey).\n", "denied", "ssh_user"},
	} {
		checkError(t, newCommandError(runner, outcome{code: tc.code, stderr: tc.stderr}), tc.wantMessage, tc.wantHint)
	}
}

func TestUserFromSSHConfig(t *testing.T) {
	testenv.Require(t, testenv.Program("ssh"))
	server := &testSSHServer{configDir: t.TempDir()}
	server.setUpClient(t)
	server.appendClientConfig(t, "Host web5\nUser ada\n")
	for host, want := range map[string]string{"web5": "ada", "web6": "root"} {
		if fromUser, fromFallback := new(Client).User(t.Context(), host), readConfigWithDefault(t.Context(), "User root", host)["user"]; fromUser != want || fromFallback != want {
			t.Errorf("%s: %s, %s", host, fromUser, fromFallback)
		}
	}
}

func TestMatchesHostname(t *testing.T) {
	for name, want := range map[string]bool{"bao": true, "BAO.example.test": true, "bao.other.test": false, "bao.example": false} {
		if matchesHostname("bao.example.test", name) != want {
			t.Errorf("%s: want %t", name, want)
		}
	}
}

// A daemon that was just restarted by an upgrade holds the install lock while it checks its
// certificates.
func TestRenewRetriesWhileDaemonHoldsLock(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.installScript(t, "omen-agent", `echo >>"$0.runs"; case $(wc -l <"$0.runs") in
1) echo "omen-agent: error: install: another omen-agent is installing (lock /var/lib/omen-agent/install.lock)" >&2; exit 7 ;;
3) echo "omen-agent: error: install: no space" >&2; exit 7 ;;
esac`)
	must.OK(t, new(Client).Renew(t.Context(), server.host))
	checkError(t, new(Client).Renew(t.Context(), server.host), "no space", "")
}

func TestRenewalWarnsAboutUnverifiedCertificates(t *testing.T) {
	for output, want := range map[string]int{
		`{"renewed": ["nginx"]}`: 0,
		`{"not_proven": [{"certificate": "nginx", "reason": "refused"}]}`: 1,
		"not JSON": 1,
	} {
		if got := renewalWarnings([]byte(output)); len(got) != want {
			t.Errorf("%s: got %q, want %d warnings", output, got, want)
		}
	}
}
