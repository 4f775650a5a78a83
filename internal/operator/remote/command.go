// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/internal/util/termsafe"
)

// pipeTimeout limits the wait for a background process that has inherited a command's stdout or stderr.
const pipeTimeout = 5 * time.Second

func localCommand(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = filteredEnvironment()
	cmd.WaitDelay = pipeTimeout
	return cmd
}

// sshCommand returns an ssh command that cannot prompt. BatchMode does not apply to the ssh process for a
// jump host, so both processes run in a new session without a controlling terminal, and with
// SSH_ASKPASS set to a program that fails. Cancellation kills the whole process group.
func sshCommand(ctx context.Context, args ...string) *exec.Cmd {
	ssh := localCommand(ctx, "ssh", args...)
	ssh.Env = append(ssh.Env, "SSH_ASKPASS=false")
	ssh.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	ssh.Cancel = func() error { return syscall.Kill(-ssh.Process.Pid, syscall.SIGKILL) }
	return ssh
}

// The markers are printed just before a remote command starts. They prove that it has started, and
// separate its output from banners, and from anything that the login shell or sudo prints.
const (
	outputMarker = "omen-output-follows"
	errorMarker  = "omen-errors-follow"
	markerScript = "echo " + errorMarker + " >&2; echo " + outputMarker + `; exec "$@"`
)

// withTerminalScript uses script(1) to give sudo a controlling terminal, while stdin, stdout and
// stderr bypass that terminal. The terminal of "ssh -t" is unsuitable, because it would merge
// stdout with stderr and alter the bytes of a package.
const withTerminalScript = `command -v script >/dev/null || exec sh -c "$1"
SHELL=/bin/sh exec script -qec "$1 <&3 >&4 2>&5" /dev/null 3<&0 4>&1 5>&2 </dev/null >/dev/null`

// command returns the local command that runs args as root on the host.
func (runner *hostRunner) command(ctx context.Context, args []string) *exec.Cmd {
	if runner.local {
		args = runner.asRoot(args)
		return localCommand(ctx, args[0], args[1:]...)
	}
	options := []string{
		// Disable forwarding of the SSH agent, X11, Kerberos tickets, ports and tunnels, regardless
		// of the operator's configuration.
		"-T", "-a", "-x", "-k", "-o", "ClearAllForwardings=yes",
		"-o", "StrictHostKeyChecking=yes", "-o", "BatchMode=yes", "-o", "RemoteCommand=none",
		"-o", "ConnectTimeout=60", // includes the key exchange, which takes six round trips
		"-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=6", // detect a host that stops responding
	}
	line := loginShellCommand(runner.asRoot(scriptArgs(markerScript, args...)))
	ssh := sshCommand(ctx, slices.Concat(options, runner.connection.options, runner.destination(), []string{line})...)
	kill := ssh.Cancel
	ssh.Cancel = func() error {
		defer runner.connection.close(ctx) // the master has left the process group, and holds the command's pipes
		return kill()
	}
	return ssh
}

// destination returns the arguments of ssh that select the user and the host.
func (runner *hostRunner) destination() []string {
	args := []string{"-l", runner.target.User}
	if runner.target.Port != 0 {
		args = append(args, "-p", strconv.Itoa(runner.target.Port))
	}
	return append(args, "--", runner.target.Host)
}

// asRoot adds sudo to a command if the host needs it.
func (runner *hostRunner) asRoot(args []string) []string {
	isRoot := runner.target.User == "root"
	if runner.local {
		isRoot = os.Geteuid() == 0
	}
	if !isRoot {
		args = append([]string{"sudo", "-n", "--"}, args...)
	}
	if runner.requireTTY {
		args = scriptArgs(withTerminalScript, shellExecCommand(args))
	}
	return args
}

func scriptArgs(script string, args ...string) []string {
	return append([]string{"sh", "-c", script, "omen"}, args...)
}

// shellExecCommand returns a POSIX shell command that replaces the shell with args, each of them quoted.
func shellExecCommand(args []string) string {
	var line strings.Builder
	line.WriteString("exec")
	for _, arg := range args {
		line.WriteString(" " + termsafe.Quote(arg))
	}
	return line.String()
}

// loginShellCommand is like shellExecCommand, but suits any login shell. Even within single quotes, csh
// interprets line breaks and exclamation marks, and fish interprets some backslashes. Those characters
// therefore pass through the login shell as octal escapes.
func loginShellCommand(args []string) string {
	escaper := strings.NewReplacer("\n", `\0012`, "!", `\0041`, "'", `\0047`, `\`, `\0134`)
	return shellExecCommand(scriptArgs(`eval "$(printf %b "$1")"`, escaper.Replace(shellExecCommand(args))))
}
