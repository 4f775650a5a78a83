// SPDX-License-Identifier: Apache-2.0

// Command soaker runs the daemon of omen-agent for the soak test, with a clock that never waits. It
// renews once for each line on standard input. After each attempt, it prints one line of JSON with
// the result and its own resource usage. It exits when standard input is closed.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/daemon"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/errhint"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "soaker:", err)
		os.Exit(1)
	}
}

func run() error {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	d := daemon.Daemon{
		Load:  func() (daemon.Host, error) { return newHost(log, stop) },
		Clock: &instantClock{}, Supervisor: noopSupervisor{}, Log: log, Hint: errhint.Of,
	}
	return d.Run(ctx)
}

// stdinDrivenHost wraps the real agent. It reports that a renewal is always due, and starts each
// renewal when a line arrives on standard input.
type stdinDrivenHost struct {
	*agent.Agent
	lines *bufio.Scanner
	stop  context.CancelFunc
}

func newHost(log *slog.Logger, stop context.CancelFunc) (*stdinDrivenHost, error) {
	c, err := config.Load(config.DefaultPath)
	if err != nil {
		return nil, err
	}
	a, err := agent.New(c, log)
	return &stdinDrivenHost{Agent: a, lines: bufio.NewScanner(os.Stdin), stop: stop}, err
}

// Reconcile returns the real state of the host, except that a renewal is always due.
func (h *stdinDrivenHost) Reconcile(ctx context.Context) (*agent.State, error) {
	state, err := h.Agent.Reconcile(ctx)
	if err == nil {
		// Make the renewal due now. instantClock would skip the wait anyway.
		state.Next.At = time.Time{}
	}
	return state, err
}

// A report is the JSON output for one renewal attempt.
type report struct {
	Error       string `json:"error"`
	Idle        int    `json:"idle"` // private memory in KiB during the wait before the attempt
	RSS         int    `json:"rss"`  // RSS in KiB after the attempt, before memory is released
	Descriptors int    `json:"descriptors"`
	Goroutines  int    `json:"goroutines"`
}

// Renew waits for a line on standard input, renews, and prints a report.
func (h *stdinDrivenHost) Renew(ctx context.Context, reasons []agent.Reason) (*agent.Outcome, error) {
	if !h.lines.Scan() {
		h.stop()
		return nil, errors.Join(io.EOF, h.lines.Err())
	}
	outcome, renewErr := h.Agent.Renew(ctx, reasons)
	r := report{Idle: int(idleMemory.Load()), RSS: memoryKiB("VmRSS"), Descriptors: countDescriptors(), Goroutines: runtime.NumGoroutine()}
	if renewErr != nil {
		r.Error = renewErr.Error()
	}
	return outcome, errors.Join(renewErr, json.NewEncoder(os.Stdout).Encode(r))
}

// memoryKiB returns a field of this process's status, or 0 if it is unknown.
func memoryKiB(field string) (kib int) {
	text, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}
	_, after, _ := strings.Cut(string(text), field+":")
	_, _ = fmt.Sscan(after, &kib)
	return kib
}

func countDescriptors() int {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return 0
	}
	return len(entries)
}

// idleMemory is the private memory during the most recent wait, in KiB.
var idleMemory atomic.Int64

// instantClock is a clock for the daemon whose waits return immediately.
type instantClock struct{ elapsed atomic.Int64 }

func (c *instantClock) Now() time.Time         { return time.Now() }
func (c *instantClock) Elapsed() time.Duration { return time.Duration(c.elapsed.Load()) }

func (c *instantClock) WaitUntil(_ context.Context, t time.Time) error {
	idleMemory.Store(int64(memoryKiB("RssAnon")))
	c.elapsed.Add(int64(max(time.Until(t), time.Millisecond)))
	return nil
}

// noopSupervisor ignores the notifications that the daemon would send to systemd.
type noopSupervisor struct{}

func (noopSupervisor) Ready()                      {}
func (noopSupervisor) Status(string)               {}
func (noopSupervisor) Reloading()                  {}
func (noopSupervisor) Stopping()                   {}
func (noopSupervisor) Heartbeat()                  {}
func (noopSupervisor) ExtendTimeout(time.Duration) {}
