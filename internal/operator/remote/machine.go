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

// machine is one that commands run on, as root.
type machine struct {
	target fleet.Target
	here   bool

	requireTTY atomic.Bool // its sudo has refused a command for want of a terminal
}

func machineOf(h *fleet.Host) *machine { return &machine{target: h.SSH, here: IsHere(h.SSH)} }

// machine returns the machine of a host, with what earlier commands have found out about it.
func (o *Operator) machine(h *fleet.Host) *machine {
	m, _ := o.machines.LoadOrStore(h.SSH, machineOf(h))
	return m.(*machine)
}

// String is what errors call the machine.
func (m *machine) String() string {
	if m.here {
		return "this machine"
	}
	return m.target.String()
}

// script runs a script of this package, with arguments.
func (m *machine) script(ctx context.Context, input io.ReadSeeker, text string, args ...string) ([]byte, error) {
	return m.run(ctx, input, append([]string{"sh", "-c", text, "omen"}, args...))
}

// run runs a command, and returns what it prints. If sudo wants a terminal, it runs it again with one.
func (m *machine) run(ctx context.Context, input io.ReadSeeker, words []string) ([]byte, error) {
	said, err := m.runOnce(ctx, input, words)
	if e, is := errors.AsType[*Error](err); !is || !e.wantsTerminal() || m.requireTTY.Swap(true) {
		return said, err
	}
	if input != nil {
		if _, err := input.Seek(0, io.SeekStart); err != nil {
			return nil, err
		}
	}
	return m.runOnce(ctx, input, words)
}

func (m *machine) runOnce(ctx context.Context, input io.Reader, words []string) ([]byte, error) {
	line := m.line(words)
	command := exec.CommandContext(ctx, line[0], line[1:]...)
	command.Env = environment()
	command.WaitDelay = 5 * time.Second
	if !m.here {
		detach(command)
	}
	said, complaint := &head{most: 1 << 20}, &tail{most: 16 << 10}
	command.Stdin, command.Stdout, command.Stderr = input, said, complaint
	err := command.Run()
	switch exit, exited := errors.AsType[*exec.ExitError](err); {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case exited:
		return nil, failed(m, exit.ExitCode(), complaint.String())
	}
	parts := bytes.SplitN(said.text, []byte(mark+"\n"), 2)
	return parts[len(parts)-1], err
}

// mark separates the output of a command from what the user's shell prints at its start.
const mark = "omen-output-follows"

// detach keeps ssh from asking questions. BatchMode does not reach the ssh to a jump host, so
// neither gets a terminal or a program to ask with.
func detach(ssh *exec.Cmd) {
	ssh.Env = append(ssh.Env, "SSH_ASKPASS=false")
	ssh.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	ssh.Cancel = func() error { return syscall.Kill(-ssh.Process.Pid, syscall.SIGKILL) }
}

// withTerminal runs a command with a terminal that only sudo sees. The three streams pass beside it:
// the terminal of ssh -t would mix the output with the errors, and change the bytes of a package.
const withTerminal = `command -v script >/dev/null || exec sh -c "$1"
SHELL=/bin/sh exec script -qec "$1 <&3 >&4 2>&5" /dev/null 3<&0 4>&1 5>&2 </dev/null >/dev/null`

// line is the whole command. What ssh gets is read by a shell there.
func (m *machine) line(words []string) []string {
	root := m.target.User == "root"
	if m.here {
		root = os.Geteuid() == 0
	}
	if !root {
		words = append([]string{"sudo", "-n", "--"}, words...)
	}
	if m.requireTTY.Load() {
		words = []string{"sh", "-c", withTerminal, "omen", execOf(words)}
	}
	if m.here {
		return words
	}
	ssh := []string{
		// Whatever the operator's configuration says, forward no agent, display, Kerberos ticket, port or tunnel.
		"ssh", "-T", "-a", "-x", "-k", "-o", "ClearAllForwardings=yes",
		"-o", "StrictHostKeyChecking=yes", "-o", "BatchMode=yes", "-o", "RemoteCommand=none",
		"-o", "ConnectTimeout=60", // with the exchange of keys, which takes six round trips
		"-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=6", // so that one that vanishes is missed
		"-l", m.target.User,
	}
	if m.target.Port != 0 {
		ssh = append(ssh, "-p", strconv.Itoa(m.target.Port))
	}
	return append(ssh, "--", m.target.Host, "echo "+mark+"; "+execOf(words))
}

// execOf returns the line by which a shell becomes a command.
func execOf(words []string) string {
	line := "exec"
	for _, word := range words {
		line += " " + termsafe.Quote(word)
	}
	return line
}
