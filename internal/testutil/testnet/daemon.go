// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// RunLog is where a Daemon logs, on its host.
const RunLog = "/var/log/omen-agent.log"

const daemonPIDFile = "/run/run.pid"

// A Daemon is omen-agent run on a host.
type Daemon struct {
	host *Host
	cmd  *exec.Cmd
}

// StartDaemon starts omen-agent run, its log in RunLog.
func (h *Host) StartDaemon(ctx context.Context) (*Daemon, error) {
	if _, err := h.Must(ctx, "rm", "-f", RunLog, daemonPIDFile); err != nil { // of one before
		return nil, err
	}
	// The shell says under which number the host knows the process that it becomes.
	const command = "echo $$ > " + daemonPIDFile + "; exec /usr/bin/omen-agent run > " + RunLog + " 2>&1"
	d := &Daemon{host: h, cmd: h.Command(ctx, "sh", "-c", command)}
	return d, d.cmd.Start()
}

// Signal sends a signal by its name.
func (d *Daemon) Signal(ctx context.Context, name string) error {
	pid, err := d.host.ReadFile(daemonPIDFile)
	if err == nil {
		_, err = d.host.Must(ctx, "kill", "-"+name, strings.TrimSpace(string(pid)))
	}
	return err
}

// Terminate sends TERM and gives the exit code.
func (d *Daemon) Terminate(ctx context.Context) (int, error) {
	if err := d.Signal(ctx, "TERM"); err != nil {
		return 0, err
	}
	err := d.cmd.Wait()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		err = nil
	}
	return d.cmd.ProcessState.ExitCode(), err
}

// AwaitSaid waits until the log of a Daemon holds a text.
func (h *Host) AwaitSaid(ctx context.Context, timeout time.Duration, want string) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return wait.Poll(ctx, func(context.Context) error { return h.Said(want) })
}

// Said is an error where the log of a Daemon does not hold a text.
func (h *Host) Said(want string) error {
	text, err := h.ReadFile(RunLog)
	if err == nil && !strings.Contains(string(text), want) {
		err = fmt.Errorf("no %q in the log of omen-agent run:\n%s", want, text)
	}
	return err
}

// SetPollInterval sets [keylime] poll_interval in the host's agent.toml.
func (h *Host) SetPollInterval(interval time.Duration) error {
	const table = "[keylime]\n"
	text, err := h.ReadFile(AgentConfig)
	if err != nil {
		return err
	}
	text = regexp.MustCompile(`(?m)^poll_interval\s*=.*\n`).ReplaceAll(text, nil)
	before, after, _ := strings.Cut(string(text), table)
	config := fmt.Sprintf("%s%spoll_interval = %q\n%s", before, table, interval, after)
	return h.WriteFile(AgentConfig, []byte(config), 0o644)
}
