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

// DaemonLog is the path of a [Daemon]'s log on its host.
const DaemonLog = "/var/log/omen-agent.log"

const daemonPIDFile = "/run/run.pid"

// A Daemon is a running "omen-agent run" process.
type Daemon struct {
	host *Host
	cmd  *exec.Cmd
}

// StartDaemon starts "omen-agent run" on the host, with its output in [DaemonLog].
func (h *Host) StartDaemon(ctx context.Context) (*Daemon, error) {
	// Remove the files of an earlier daemon.
	if _, err := h.MustRun(ctx, "rm", "-f", DaemonLog, daemonPIDFile); err != nil {
		return nil, err
	}
	// The shell records its PID in the host's namespace, and then execs the daemon, which keeps
	// that PID.
	const command = "echo $$ > " + daemonPIDFile + "; exec /usr/bin/omen-agent run > " + DaemonLog + " 2>&1"
	d := &Daemon{host: h, cmd: h.Command(ctx, "sh", "-c", command)}
	return d, d.cmd.Start()
}

// Signal sends the named signal, such as "HUP", to the daemon.
func (d *Daemon) Signal(ctx context.Context, name string) error {
	pid, err := d.host.ReadFile(daemonPIDFile)
	if err == nil {
		_, err = d.host.MustRun(ctx, "kill", "-"+name, strings.TrimSpace(string(pid)))
	}
	return err
}

// Terminate sends SIGTERM to the daemon, waits for it to exit, and returns its exit code.
func (d *Daemon) Terminate(ctx context.Context) (int, error) {
	if err := d.Signal(ctx, "TERM"); err != nil {
		return 0, err
	}
	err := d.cmd.Wait()
	if _, ok := errors.AsType[*exec.ExitError](err); ok {
		err = nil
	}
	return d.cmd.ProcessState.ExitCode(), err
}

// WaitForDaemonLog waits until [DaemonLog] contains want.
func (h *Host) WaitForDaemonLog(ctx context.Context, timeout time.Duration, want string) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return wait.Poll(ctx, func(context.Context) error { return h.CheckDaemonLog(want) })
}

// CheckDaemonLog returns an error unless [DaemonLog] contains want.
func (h *Host) CheckDaemonLog(want string) error {
	text, err := h.ReadFile(DaemonLog)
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
