// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/wait"
)

// Command returns a command that runs on the host as root, with a minimal environment that inherits
// nothing from the caller. Canceling ctx kills the command's process group. Descendants that have
// started their own session survive.
func (h *Host) Command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "nsenter", append([]string{
		"-t", strconv.Itoa(h.pid), "-m", "-u", "-p", "-n", "--", program}, args...)...)
	cmd.Env = []string{
		"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"HOME=/root", "LANG=C.UTF-8", "PYTHONDONTWRITEBYTECODE=1",
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 5 * time.Second
	return cmd
}

// A Result holds the exit code and the output of a command.
type Result struct {
	Args   []string // program and arguments, without the nsenter prefix
	Code   int      // exit code
	Stdout string
	Stderr string
}

// Run runs a command on the host and waits for it to exit. A nonzero exit code is not an error, so
// the caller must check [Result.Code].
func (h *Host) Run(ctx context.Context, program string, args ...string) (Result, error) {
	cmd := h.Command(ctx, program, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	err := cmd.Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) && ctx.Err() == nil {
		err = nil
	}
	result := Result{Args: append([]string{program}, args...), Stdout: stdout.String(), Stderr: stderr.String()}
	if cmd.ProcessState != nil {
		result.Code = cmd.ProcessState.ExitCode()
	}
	if err != nil {
		return result, fmt.Errorf("%s: run %s: %w", h.Name, program, err)
	}
	return result, nil
}

// MustRun is like [Host.Run], but returns an error with the command's output if the exit code is
// not zero.
func (h *Host) MustRun(ctx context.Context, program string, args ...string) (Result, error) {
	result, err := h.Run(ctx, program, args...)
	if err == nil && result.Code != 0 {
		err = result.ExitCodeError(h, 0)
	}
	return result, err
}

// RunAgent runs omen-agent on the host, like [Host.Run].
func (h *Host) RunAgent(ctx context.Context, args ...string) (Result, error) {
	return h.Run(ctx, omenAgentPath, args...)
}

// MustRunAgent runs omen-agent on the host, like [Host.MustRun].
func (h *Host) MustRunAgent(ctx context.Context, args ...string) (Result, error) {
	return h.MustRun(ctx, omenAgentPath, args...)
}

// ExitCodeError returns an error stating that the command did not exit with wantCode. The error
// includes the command's output.
func (r Result) ExitCodeError(h *Host, wantCode int) error {
	output := strings.TrimSpace(r.Stdout + "\n" + r.Stderr)
	return fmt.Errorf("%s: %s exited with code %d, want %d:\n%s",
		h.Name, strings.Join(r.Args, " "), r.Code, wantCode, output)
}

// A Process is a program that runs in the background on a host.
type Process struct {
	host   *Host
	name   string
	log    string
	cmd    *exec.Cmd
	exited chan struct{}
}

// Start starts a program on the host in a new session. Its output is appended to the file log on
// the host.
func (h *Host) Start(log, program string, args ...string) (*Process, error) {
	return h.StartWithEnv(nil, log, program, args...)
}

// StartWithEnv is like [Host.Start], but adds env to the program's environment.
func (h *Host) StartWithEnv(env []string, log, program string, args ...string) (*Process, error) {
	if !h.Exists(log) {
		if err := h.WriteFile(log, nil, 0o640); err != nil {
			return nil, err
		}
	}
	file, err := h.open(log, unix.O_WRONLY|unix.O_APPEND, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	cmd := h.Command(context.Background(), program, args...)
	cmd.Env = append(cmd.Env, env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Stdout = file
	cmd.Stderr = file
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("%s: start %s: %w", h.Name, program, err)
	}
	p := &Process{host: h, name: program, log: log, cmd: cmd, exited: make(chan struct{})}
	go func() {
		defer close(p.exited)
		_ = cmd.Wait()
	}()
	return p, nil
}

// Done returns a channel that is closed when the program exits.
func (p *Process) Done() <-chan struct{} { return p.exited }

// Signal sends a signal to the program's process group.
func (p *Process) Signal(signal syscall.Signal) error {
	return syscall.Kill(-p.cmd.Process.Pid, signal)
}

// Stop sends SIGTERM to the program's process group and waits for the program to exit. It sends
// SIGKILL after the grace period.
func (p *Process) Stop(grace time.Duration) error {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		err := syscall.Kill(-p.cmd.Process.Pid, signal)
		if errors.Is(err, syscall.ESRCH) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s: stop %s: %w", p.host.Name, p.name, err)
		}
		select {
		case <-p.exited:
			return nil
		case <-time.After(grace):
		}
	}
	return fmt.Errorf("%s: %s did not exit", p.host.Name, p.name)
}

// WaitUntil calls attempt until it returns nil. If the program exits or ctx is done first,
// WaitUntil returns an error that includes the end of the program's log.
func (p *Process) WaitUntil(ctx context.Context, attempt func(context.Context) error) error {
	err := wait.Poll(ctx, func(ctx context.Context) error {
		select {
		case <-p.exited:
			return wait.ErrExited
		default:
			return attempt(ctx)
		}
	})
	if err == nil {
		return nil
	}
	text, _ := p.host.ReadFile(p.log)
	return fmt.Errorf("%s: %s: %w; its log %s ends:\n%s", p.host.Name, p.name, err, p.log, lastLines(string(text), 20))
}

func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
