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

// hostRunner is one that commands run on, as root.
type hostRunner struct {
	target fleet.Target
	local  bool

	requireTTY atomic.Bool // its sudo has refused a command for want of a terminal
}

func newHostRunner(h *fleet.Host) *hostRunner {
	return &hostRunner{target: h.SSH, local: IsHere(h.SSH)}
}

// runnerFor returns the machine of a host, with what earlier commands have found out about it.
func (o *Operator) runnerFor(h *fleet.Host) *hostRunner {
	runner, _ := o.runners.LoadOrStore(h.SSH, newHostRunner(h))
	return runner.(*hostRunner)
}

// String is what errors call the machine.
func (runner *hostRunner) String() string {
	if runner.local {
		return "this machine"
	}
	return runner.target.String()
}

// runScript runs a script of this package, with arguments.
func (runner *hostRunner) runScript(ctx context.Context, input io.ReadSeeker, script string, args ...string) ([]byte, error) {
	return runner.run(ctx, input, append([]string{"sh", "-c", script, "omen"}, args...))
}

// run runs a command, and returns what it prints. If sudo wants a terminal, it runs it again with one.
func (runner *hostRunner) run(ctx context.Context, input io.ReadSeeker, args []string) ([]byte, error) {
	output, err := runner.runOnce(ctx, input, args)
	if e, ok := errors.AsType[*Error](err); !ok || !e.needsTerminal() || runner.requireTTY.Swap(true) {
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
	stdout, stderr := &limitedBuffer{limit: 1 << 20}, &tailBuffer{limit: 16 << 10}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = input, stdout, stderr
	err := cmd.Run()
	switch exitErr, exited := errors.AsType[*exec.ExitError](err); {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case exited:
		return nil, newCommandError(runner, exitErr.ExitCode(), stderr.String())
	}
	parts := bytes.SplitN(stdout.data, []byte(outputMarker+"\n"), 2)
	return parts[len(parts)-1], err
}

// outputMarker separates the output of a command from what the user's shell prints at its start.
const outputMarker = "omen-output-follows"

// detachFromTerminal keeps ssh from asking questions. BatchMode does not reach the ssh to a jump host, so
// neither gets a terminal or a program to ask with.
func detachFromTerminal(ssh *exec.Cmd) {
	ssh.Env = append(ssh.Env, "SSH_ASKPASS=false")
	ssh.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	ssh.Cancel = func() error { return syscall.Kill(-ssh.Process.Pid, syscall.SIGKILL) }
}

// withTerminalScript runs a command with a terminal that only sudo sees. The three streams pass beside it:
// the terminal of ssh -t would mix the output with the errors, and change the bytes of a package.
const withTerminalScript = `command -v script >/dev/null || exec sh -c "$1"
SHELL=/bin/sh exec script -qec "$1 <&3 >&4 2>&5" /dev/null 3<&0 4>&1 5>&2 </dev/null >/dev/null`

// commandLine is the whole command. What ssh gets is read by a shell there.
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
		// Whatever the operator's configuration says, forward no agent, display, Kerberos ticket, port or tunnel.
		"ssh", "-T", "-a", "-x", "-k", "-o", "ClearAllForwardings=yes",
		"-o", "StrictHostKeyChecking=yes", "-o", "BatchMode=yes", "-o", "RemoteCommand=none",
		"-o", "ConnectTimeout=60", // with the exchange of keys, which takes six round trips
		"-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=6", // so that one that vanishes is missed
		"-l", runner.target.User,
	}
	if runner.target.Port != 0 {
		ssh = append(ssh, "-p", strconv.Itoa(runner.target.Port))
	}
	return append(ssh, "--", runner.target.Host, "echo "+outputMarker+"; "+shellExecCommand(args))
}

// shellExecCommand returns the line by which a shell becomes a command.
func shellExecCommand(args []string) string {
	line := "exec"
	for _, arg := range args {
		line += " " + termsafe.Quote(arg)
	}
	return line
}
