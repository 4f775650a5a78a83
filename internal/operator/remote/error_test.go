// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

func TestErrorShowsWhyCommandNeverStarted(t *testing.T) {
	const runCommand = `eval "$SSH_ORIGINAL_COMMAND"`
	banner := t.TempDir() + "/banner"
	must.OK(t, os.WriteFile(banner, []byte(strings.Repeat("Authorized use only\n", 30)), 0o600))
	server := startSSHServer(t, "Banner "+banner)
	server.addToKnownHosts(t)
	server.forceCommand(t, "")
	server.wrapSSH(t, "-l root")
	server.host.SSH.User = "ada"
	for _, tc := range []struct{ name, login, sudo, want, wantHint string }{
		{name: "cloud image", login: `printf 'Log in as debian.\033[2J\n\n'; exit 142`, want: "Log in as debian.\uFFFD[2J", wantHint: "ssh_user"},
		{name: "nologin", login: "exec /usr/sbin/nologin", want: "not available", wantHint: "login shell"},
		{name: "silent success", login: "true", want: "did not run omen's command (exit code 0)", wantHint: "forced command"},
		{name: "repeats the command", login: `echo "Rejected: $SSH_ORIGINAL_COMMAND"`, want: "Rejected", wantHint: "forced command"},
		{name: "exit code of ssh", login: "echo Backups only; exit 255", want: "Backups only", wantHint: "log in"},
		{name: "restricted shell", login: `exec bash -rc "$SSH_ORIGINAL_COMMAND"`, want: "restricted", wantHint: "login shell"},
		{name: "expired", login: "echo Password change required but no TTY available. >&2; exit 1", want: "change required", wantHint: "renew the password"},
		{name: "no sudoer", login: runCommand, sudo: "echo ada is not in the sudoers file. >&2; exit 1", want: "sudoers", wantHint: "sudo -n id"},
		{name: "expired for sudo", login: runCommand, sudo: "printf 'sudo: %s\n' 'Account or password is expired' 'a password is required' >&2; exit 1", want: "is expired", wantHint: "renew the password"},
		{name: "started", login: runCommand, sudo: `shift 2; exec "$@"`, want: "no space"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			server.installScript(t, "forced", tc.login)
			server.installScript(t, "sudo", tc.sudo)
			_, err := newHostRunner(server.host).runScript(t.Context(), nil, "echo no space; exit 7")
			checkError(t, err, tc.want, tc.wantHint)
		})
	}
}

func TestHintChecksLoginShell(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.forceCommand(t, "false")
	_, command, _ := strings.Cut(errhint.Of(new(Client).Report(t.Context(), server.host)), "\n")
	server.installScript(t, "forced", `eval "$SSH_ORIGINAL_COMMAND"`)
	if output, err := exec.Command("sh", "-c", command).Output(); !strings.Contains(string(output), "uid=0") {
		t.Errorf("%s: %q, %v", command, output, err)
	}
}

func TestHintNamesCauseAtHand(t *testing.T) {
	for want, tc := range map[string]struct {
		runner *hostRunner
		result outcome
	}{
		"sudo -v":                      {&hostRunner{local: true}, outcome{code: 1, stderr: "sudo: a password is required\n"}},
		"UserKnownHostsFile /dev/null": {&hostRunner{discardsHostKeys: true}, outcome{code: exitSSHFailed, stderr: "Host key verification failed.\n"}},
	} {
		if hint := errhint.Of(newCommandError(tc.runner, tc.result)); !strings.Contains(hint, want) {
			t.Errorf("got %q, want %q", hint, want)
		}
	}
}

func TestErrorKeepsLinesOfProgramOutput(t *testing.T) {
	stderr := "omen-agent: error: reload nginx: exit status 1\n  | line 1\n  | line \x1b[2J2\nomen-agent: hint: look\n"
	err := fmt.Errorf("web3: %w", newCommandError(new(hostRunner), outcome{code: 8, stderr: stderr}))
	var text strings.Builder
	termsafe.Fprintf(&text, "%s", termsafe.Error(err, "  "))
	if want := "web3: reload nginx: exit status 1\n  | line 1\n  | line \uFFFD[2J2"; text.String() != want {
		t.Errorf("got %q, want %q", text.String(), want)
	}
}
