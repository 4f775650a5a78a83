// SPDX-License-Identifier: Apache-2.0

// Command soaker is omen-agent run for whom no time goes by: a renewal is due whenever a
// line comes on standard input, and every wait is over at once. After each attempt it
// writes a line that says what it came to and what the process holds. It ends with its
// input.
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
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/daemon"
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

// stdinDrivenHost is the real one, for which a renewal is always due.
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

// Look looks for real, and finds a renewal due in any case.
func (h *stdinDrivenHost) Look(ctx context.Context) (*agent.State, error) {
	state, err := h.Agent.Look(ctx)
	if err == nil {
		state.Next.At = time.Time{} // an hour would be over at once
	}
	return state, err
}

// report is what is written of an attempt.
type report struct {
	Error       string `json:"error"`
	Idle        int    `json:"idle"` // resident memory while it waited before, in KiB
	RSS         int    `json:"rss"`  // and after it, before what it needed is given back
	Descriptors int    `json:"descriptors"`
	Goroutines  int    `json:"goroutines"`
}

// Renew renews when it is told to.
func (h *stdinDrivenHost) Renew(ctx context.Context, reasons []agent.Reason) (*agent.Outcome, error) {
	if !h.lines.Scan() {
		h.stop()
		return nil, errors.Join(io.EOF, h.lines.Err())
	}
	outcome, renewErr := h.Agent.Renew(ctx, reasons)
	r := report{Idle: int(idleRSS.Load()), RSS: residentKiB(), Descriptors: countDescriptors(), Goroutines: runtime.NumGoroutine()}
	if renewErr != nil {
		r.Error = renewErr.Error()
	}
	return outcome, errors.Join(renewErr, json.NewEncoder(os.Stdout).Encode(r))
}

// residentKiB is the resident memory of this process, 0 where it is not known.
func residentKiB() (kib int) {
	text, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}
	_, after, _ := strings.Cut(string(text), "VmRSS:")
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

// idleRSS is the resident memory at the last wait, in KiB.
var idleRSS atomic.Int64

// instantClock is a clock on which every wait is over at once.
type instantClock struct{ elapsed atomic.Int64 }

func (c *instantClock) Now() time.Time         { return time.Now() }
func (c *instantClock) Elapsed() time.Duration { return time.Duration(c.elapsed.Load()) }

func (c *instantClock) Until(_ context.Context, t time.Time) error {
	idleRSS.Store(int64(residentKiB()))
	c.elapsed.Add(int64(max(time.Until(t), time.Millisecond)))
	return nil
}

// noopSupervisor supervises.
type noopSupervisor struct{}

func (noopSupervisor) Ready()               {}
func (noopSupervisor) Status(string)        {}
func (noopSupervisor) Reloading()           {}
func (noopSupervisor) Stopping()            {}
func (noopSupervisor) Alive()               {}
func (noopSupervisor) Extend(time.Duration) {}
