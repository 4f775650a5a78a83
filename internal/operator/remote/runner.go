// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"

	"funlab.casa/omen/internal/operator/fleet"
)

// hostRunner runs commands as root on one host, either over SSH or locally.
type hostRunner struct {
	target fleet.SSHTarget
	local  bool
	onWait func(name string) // may be nil

	installGuard InstallGuard // may be nil

	mu               sync.Mutex // held while a command runs
	requireTTY       bool       // set once sudo has demanded a terminal
	connection       connection
	discardsHostKeys bool      // whether the operator's ssh_config stores no host keys
	configure        sync.Once // sets connection and discardsHostKeys before the first command
}

func newHostRunner(h *fleet.Host) *hostRunner {
	return &hostRunner{target: h.SSH, local: IsLocal(h.SSH)}
}

// runnerFor returns the cached runner for h, which keeps the SSH connection, and remembers from earlier
// commands whether sudo needs a terminal.
func (c *Client) runnerFor(h *fleet.Host) *hostRunner {
	created := newHostRunner(h)
	if c.OnWait != nil {
		created.onWait = func(name string) { c.OnWait(h.Name, name) }
	}
	runner, _ := c.runners.LoadOrStore(h.Name, created)
	return runner.(*hostRunner)
}

// Disconnect closes the SSH connection that the client has opened to h, if any. It works even if ctx is
// cancelled. A later command logs in again.
func (c *Client) Disconnect(ctx context.Context, h *fleet.Host) {
	if runner, found := c.runners.LoadAndDelete(h.Name); found {
		runner.(*hostRunner).disconnect(ctx)
	}
}

func (runner *hostRunner) disconnect(ctx context.Context) {
	runner.mu.Lock()
	defer runner.mu.Unlock()
	runner.connection.close(ctx)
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
	return runner.run(ctx, input, scriptArgs(script, args...))
}

// run runs a command and returns its stdout. It rewinds input and retries the first time that sudo demands
// a terminal, and the first time that the command cannot start over a shared connection.
func (runner *hostRunner) run(ctx context.Context, input io.ReadSeeker, args []string) ([]byte, error) {
	runner.mu.Lock()
	defer runner.mu.Unlock()
	if !runner.local {
		runner.configure.Do(func() {
			config := readConfig(ctx, runner.destination()...)
			runner.discardsHostKeys = config["userknownhostsfile"] == os.DevNull
			runner.connection = newConnection(ctx, config, runner.destination())
		})
	}
	for {
		output, err := runner.runOnce(ctx, input, args)
		runner.connection.keepOpen(ctx)
		switch e, failed := errors.AsType[*Error](err); {
		case failed && e.needsTerminal() && !runner.requireTTY:
			runner.requireTTY = true
		case failed && runner.connection.mayHaveCaused(e):
			runner.connection.close(ctx)
		default:
			return output, err
		}
		if input != nil {
			if _, err := input.Seek(0, io.SeekStart); err != nil {
				return nil, err
			}
		}
	}
}

const maxOutputBytes = 1 << 20

// outcome is the result of a command that has exited.
type outcome struct {
	code           int
	stdout, stderr string
	notStarted     bool // the output is from ssh, the login shell or sudo
}

func (runner *hostRunner) runOnce(ctx context.Context, input io.Reader, args []string) ([]byte, error) {
	cmd := runner.command(ctx, args)
	stdout := &limitedBuffer{limit: maxOutputBytes}
	stderr := &tailBuffer{limit: 16 << 10}
	cmd.Stdin = input
	cmd.Stdout = stdout
	cmd.Stderr = stderr
	if runner.onWait != nil {
		cmd.Stderr = io.MultiWriter(stderr, &waitWatcher{onWait: runner.onWait})
	}
	switch err := cmd.Run(); {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case stdout.overflowed:
		return nil, errOutputTooLong
	case errors.Is(err, exec.ErrWaitDelay): // the command has succeeded, but a master under "ssh -v" keeps stderr
	case err != nil && !errors.As(err, new(*exec.ExitError)):
		return nil, err
	}
	output, hasMarker := afterMarker(string(stdout.data), outputMarker)
	log, _ := afterMarker(stderr.String(), errorMarker)
	result := outcome{code: cmd.ProcessState.ExitCode(), stdout: output, stderr: log, notStarted: !hasMarker && !runner.local}
	if result.code != 0 || result.notStarted {
		return nil, newCommandError(runner, result)
	}
	return []byte(output), nil
}

// afterMarker returns the text after a marker's line, or all of the text if it lacks the marker.
func afterMarker(text, marker string) (rest string, found bool) {
	if _, rest, found := strings.Cut(text, marker+"\n"); found {
		return rest, true
	}
	return text, false
}
