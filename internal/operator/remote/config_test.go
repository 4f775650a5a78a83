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
)

// configure puts lines at the end of the operator's configuration of ssh.
func (r *sshd) configure(t *testing.T, lines string) {
	t.Helper()
	config, err := os.ReadFile(filepath.Join(r.keys, "ssh_config"))
	must.OK(t, err)
	r.write(t, "ssh_config", string(config)+lines)
}

// A RemoteCommand here and a shell that prints there do not change what a command returns.
func TestTalkativeLogin(t *testing.T) {
	r := startRemote(t)
	r.known(t)
	r.configure(t, "RemoteCommand tmux\n")
	key, err := os.ReadFile(filepath.Join(r.keys, "operator.pub"))
	must.OK(t, err)
	r.write(t, "operator.pub", `command="printf 'Welcome {'; eval \"$SSH_ORIGINAL_COMMAND\"" `+string(key))
	if said, err := machineOf(r.host).run(t.Context(), nil, []string{"echo", "{}"}); err != nil || string(said) != "{}\n" {
		t.Errorf("%q, %v", said, err)
	}
}

// With requiretty a command gets all its input, keeps its streams apart, and has its exit code. sudo refuses once.
func TestSudoWantsTerminal(t *testing.T) {
	r := startRemote(t)
	r.known(t)
	r.program(t, "sudo", `true 2>/dev/null </dev/tty || { echo >>"$0.refused"; head -c 9 >/dev/null; echo "sudo: you must have a TTY" >&2; exit 1; }
shift 2; exec "$@"`)
	own := t.TempDir() // the test's server only has root
	must.OK(t, os.WriteFile(own+"/ssh", []byte("#!/bin/sh\nexec /usr/bin/ssh -F "+r.keys+"/ssh_config -l root \"$@\"\n"), 0o755))
	t.Setenv("PATH", own+":"+os.Getenv("PATH"))
	r.host.SSH.User = "ada"
	o, content := new(Operator), strings.Repeat("\r\n~.\x03\x04\x00\xff", 100_000)
	if said, err := o.machine(r.host).script(t.Context(), strings.NewReader(content), `echo warning >&2; cat; printf %s "$1"`, "it's $HOME"); string(said) != content+"it's $HOME" {
		t.Errorf("%d of %d bytes, %v", len(said), len(content), err)
	}
	_, err := o.machine(r.host).script(t.Context(), nil, "echo no space >&2; exit 7")
	if e, is := errors.AsType[*Error](err); !is || e.Code != 7 || e.Said != "no space" {
		t.Error(err)
	}
	if refused, _ := os.ReadFile(r.dir + "/sudo.refused"); len(refused) != 1 {
		t.Errorf("sudo has refused %d times", len(refused))
	}
}

// The ssh to a jump host gets none of our options. It must not ask either, and its reason is shown.
func TestUnknownJumpHost(t *testing.T) {
	r := startRemote(t)
	r.configure(t, fmt.Sprintf("Host behind\nHostName 127.0.0.1\nProxyJump jump\nHost jump\nHostName localhost\nAddressFamily inet\nPort %d\n", r.host.SSH.Port))
	r.program(t, "ask", "touch \"$0.asked\"; exit 1")
	t.Setenv("SSH_ASKPASS", r.dir+"/ask")
	t.Setenv("SSH_ASKPASS_REQUIRE", "force")
	r.host.SSH.Host = "behind"
	_, err := machineOf(r.host).run(t.Context(), nil, []string{"true"})
	wants(t, err, "Host key verification failed", "check the host key")
	if _, err := os.Stat(r.dir + "/ask.asked"); err == nil {
		t.Error("ssh has asked a question")
	}
}

func TestWholeReason(t *testing.T) {
	m := &machine{target: fleet.Target{User: "ada", Host: "web3"}}
	for _, c := range []struct {
		code                  int
		complaint, said, hint string
	}{
		{100, strings.Repeat("Reading\n", 50) + " package architecture (arm64) does not match\nErrors were encountered\n x.deb\nE: dpkg failed\n", "architecture (arm64)", ""},
		{1, "sudo: sorry, you must have a tty to run sudo\n", "tty", "Defaults:ada !requiretty"},
		{1, "sudo-rs: interactive authentication is required\n", "sudo-rs", "without a password"},
		{7, "** WARNING: connection is not using a post-quantum key exchange algorithm.\n", "web3: exit code 7", ""},
		{3, "level=WARN msg=slow\nomen-agent: error: refused\nGoodbye\n", "web3: refused", ""},
		{255, "ada@web3: Permission denied (publickey).\n", "denied", "ssh_user"},
	} {
		wants(t, failed(m, c.code, c.complaint), c.said, c.hint)
	}
}

func TestConfiguredUser(t *testing.T) {
	r := &sshd{keys: t.TempDir()}
	r.login(t)
	r.configure(t, "Host web5\nUser ada\n")
	config := strings.Replace(withRoot, "~/.ssh/config", r.keys+"/ssh_config", 1)
	for host, want := range map[string]string{"web5": "ada", "web6": "root"} {
		if first, second := new(Operator).User(t.Context(), host), userOrRoot(t.Context(), host, config); first != want || second != want {
			t.Errorf("%s: %s, %s", host, first, second)
		}
	}
}

func TestFullHostName(t *testing.T) {
	for name, want := range map[string]bool{"bao": true, "BAO.example.test": true, "bao.other.test": false, "bao.example": false} {
		if isNamed("bao.example.test", name) != want {
			t.Errorf("%s: want %t", name, want)
		}
	}
}

// A daemon that an upgrade has restarted holds the lock while it looks at its certificates.
func TestRenewWaitsForDaemon(t *testing.T) {
	r := startRemote(t)
	r.known(t)
	r.program(t, "omen-agent", `echo >>"$0.runs"; case $(wc -l <"$0.runs") in
1) echo "omen-agent: error: install: another omen-agent is installing (lock /var/lib/omen-agent/install.lock)" >&2; exit 7 ;;
3) echo "omen-agent: error: install: no space" >&2; exit 7 ;;
esac`)
	must.OK(t, new(Operator).Renew(t.Context(), r.host, "nginx"))
	wants(t, new(Operator).Renew(t.Context(), r.host, "nginx"), "no space", "")
}
