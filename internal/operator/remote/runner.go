// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/termsafe"
)

// hostRunner runs commands as root on one host, either over SSH or locally.
type hostRunner struct {
	target fleet.SSHTarget
	local  bool
	onWait func(name string) // may be nil

	requireTTY atomic.Bool // set once sudo has demanded a terminal
}

func newHostRunner(h *fleet.Host) *hostRunner {
	return &hostRunner{target: h.SSH, local: IsLocal(h.SSH)}
}

// runnerFor returns the cached runner for h, which remembers from earlier commands whether sudo
// needs a terminal.
func (c *Client) runnerFor(h *fleet.Host) *hostRunner {
	created := newHostRunner(h)
	if c.OnWait != nil {
		created.onWait = func(name string) { c.OnWait(h.Name, name) }
	}
	runner, _ := c.runners.LoadOrStore(h.SSH, created)
	return runner.(*hostRunner)
}

// String returns the name of the host for error messages.
func (runner *hostRunner) String() string {
	if runner.local {
		return "this machine"
	}
	return runner.target.String()
}

// runScript runs one of this package's shell scripts with the given positional arguments.
func (runner *hostRunner) runScript(ctx context.Context, input io.ReadSeeker, script string, args ...string) ([]byte, error) {
	return runner.run(ctx, input, append([]string{"sh", "-c", script, "omen"}, args...))
}

// run runs a command and returns its stdout. The first time that sudo demands a terminal, run
// rewinds input and retries with a terminal.
func (runner *hostRunner) run(ctx context.Context, input io.ReadSeeker, args []string) ([]byte, error) {
	output, err := runner.runOnce(ctx, input, args)
	if e, ok := errors.AsType[*Error](err); !ok || !e.needsTerminal() {
		return output, err
	}
	alreadyRequired := runner.requireTTY.Swap(true)
	if alreadyRequired {
		return output, err
	}
	if input != nil {
		if _, err := input.Seek(0, io.SeekStart); err != nil {
			return nil, err
		}
	}
	return runner.runOnce(ctx, input, args)
}

func (runner *hostRunner) runOnce(ctx context.Context, input io.Reader, args []string) ([]byte, error) {
	argv := runner.commandLine(args)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = filteredEnvironment()
	cmd.WaitDelay = 5 * time.Second
	if !runner.local {
		detachFromTerminal(cmd)
	}
	stdout := &limitedBuffer{limit: 1 << 20}
	stderr := &tailBuffer{limit: 16 << 10}
	cmd.Stdin = input
	cmd.Stdout = stdout
	cmd.Stderr = stderr
	if runner.onWait != nil {
		cmd.Stderr = io.MultiWriter(stderr, &waitWatcher{onWait: runner.onWait})
	}
	err := cmd.Run()
	exitErr, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case exited:
		return nil, newCommandError(runner, exitErr.ExitCode(), stderr.String())
	}
	parts := bytes.SplitN(stdout.data, []byte(outputMarker+"\n"), 2)
	return parts[len(parts)-1], err
}

// outputMarker is printed before a remote command starts. It separates the command's output from
// anything that the login shell prints.
const outputMarker = "omen-output-follows"

// detachFromTerminal prevents ssh from prompting. BatchMode does not apply to the ssh process for a
// jump host, so both processes run in a new session without a controlling terminal, and with
// SSH_ASKPASS set to a program that fails. Cancellation kills the whole process group.
func detachFromTerminal(ssh *exec.Cmd) {
	ssh.Env = append(ssh.Env, "SSH_ASKPASS=false")
	ssh.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	ssh.Cancel = func() error { return syscall.Kill(-ssh.Process.Pid, syscall.SIGKILL) }
}

// withTerminalScript uses script(1) to give sudo a controlling terminal, while stdin, stdout and
// stderr bypass that terminal. The terminal of "ssh -t" is unsuitable, because it would merge
// stdout with stderr and alter the bytes of a package.
const withTerminalScript = `command -v script >/dev/null || exec sh -c "$1"
SHELL=/bin/sh exec script -qec "$1 <&3 >&4 2>&5" /dev/null 3<&0 4>&1 5>&2 </dev/null >/dev/null`

// commandLine returns the argv that runs args as root on the host. The remote part is quoted,
// because ssh passes it to a shell.
func (runner *hostRunner) commandLine(args []string) []string {
	isRoot := runner.target.User == "root"
	if runner.local {
		isRoot = os.Geteuid() == 0
	}
	if !isRoot {
		args = append([]string{"sudo", "-n", "--"}, args...)
	}
	if runner.requireTTY.Load() {
		args = []string{"sh", "-c", withTerminalScript, "omen", shellExecCommand(args)}
	}
	if runner.local {
		return args
	}
	ssh := []string{
		// Disable forwarding of the SSH agent, X11, Kerberos tickets, ports and tunnels, regardless
		// of the operator's configuration.
		"ssh", "-T", "-a", "-x", "-k", "-o", "ClearAllForwardings=yes",
		"-o", "StrictHostKeyChecking=yes", "-o", "BatchMode=yes", "-o", "RemoteCommand=none",
		"-o", "ConnectTimeout=60", // includes the key exchange, which takes six round trips
		"-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=6", // detect a host that stops responding
		"-l", runner.target.User,
	}
	if runner.target.Port != 0 {
		ssh = append(ssh, "-p", strconv.Itoa(runner.target.Port))
	}
	return append(ssh, "--", runner.target.Host, "echo "+outputMarker+"; "+shellExecCommand(args))
}

// shellExecCommand returns a shell command that replaces the shell with args, each of them quoted.
func shellExecCommand(args []string) string {
	line := "exec"
	for _, arg := range args {
		line += " " + termsafe.Quote(arg)
	}
	return line
}
