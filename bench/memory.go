// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	// daemonPIDFile is the file to which [testnet.Host.StartDaemon] writes the PID.
	daemonPIDFile = "/run/run.pid"
	// renewalInterval is the minimum time that "omen-agent run" waits between two renewals.
	renewalInterval = time.Minute
	// agentTimeout bounds the wait for one renewal, and for the agent to become idle.
	agentTimeout = 30 * time.Second
	// memorySettleTime is the time for which the agent's memory usage must be stable before it is recorded.
	memorySettleTime = time.Second
)

// memoryUsage is the memory of a process, in KiB.
type memoryUsage struct {
	private  int // RssAnon + VmSwap, which is neither file-backed nor shared
	resident int // VmRSS, which includes the mapped pages of the binary
}

// measureMemory starts "omen-agent run", triggers n renewals in that process, and reads its memory
// usage while it waits for the next renewal.
func measureMemory(ctx context.Context, metrics map[string]float64, h *testnet.Host, n int) (err error) {
	if err := changeTTL(h, 0); err != nil {
		return err
	}
	var daemon *testnet.Daemon
	clock, err := startWithBootClock(func() (err error) {
		daemon, err = h.StartDaemon(ctx)
		return err
	})
	if err != nil {
		return err
	}
	serveCtx, stopServing := context.WithCancel(ctx)
	serveDone := make(chan error, 1)
	go func() { serveDone <- clock.serve(serveCtx) }()
	defer func() {
		_, stopErr := daemon.Terminate(ctx)
		stopServing()
		serveErr := <-serveDone
		err = errors.Join(err, stopErr, serveErr)
	}()
	if err := driveRenewals(ctx, h, daemon, clock, n); err != nil {
		return err
	}
	usage, err := idleMemory(ctx, h)
	if err != nil {
		return err
	}
	metrics["agent_private_mib"] = float64(usage.private) / 1024
	metrics["agent_resident_mib"] = float64(usage.resident) / 1024
	return nil
}

// driveRenewals waits for the daemon's first renewal, and then triggers n-1 more renewals.
func driveRenewals(ctx context.Context, h *testnet.Host, daemon *testnet.Daemon, clock *bootClock, n int) error {
	for done := 1; done < n; done++ {
		if err := waitForRenewals(ctx, h, done); err != nil {
			return err
		}
		if err := changeTTL(h, done); err != nil {
			return err
		}
		clock.advance(renewalInterval)
		if err := daemon.Signal(ctx, "HUP"); err != nil {
			return err
		}
	}
	return waitForRenewals(ctx, h, n)
}

// changeTTL writes an agent.toml whose ttl differs for each round, which makes a renewal due.
func changeTTL(h *testnet.Host, round int) error {
	// Write a new file and rename it, because the daemon may be reading the configuration.
	const tempFile = testnet.AgentConfig + ".new"
	ttl := 23*time.Hour + time.Duration(round)*time.Second
	config := strings.ReplaceAll(h.AgentTOML(testnet.AuthCertificates()), `ttl = "24h"`, fmt.Sprintf("ttl = %q", ttl))
	if err := h.WriteFile(tempFile, []byte(config), 0o644); err != nil {
		return err
	}
	return os.Rename(h.RootDir()+tempFile, h.RootDir()+testnet.AgentConfig)
}

// waitForRenewals waits until the daemon has logged n successful renewals.
func waitForRenewals(ctx context.Context, h *testnet.Host, n int) error {
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	return wait.Poll(ctx, func(context.Context) error {
		log, err := h.ReadFile(testnet.DaemonLog)
		if err != nil {
			return err
		}
		if got := bytes.Count(log, []byte(" msg=renewed ")); got < n {
			return fmt.Errorf("omen-agent run has renewed %d times, want %d; its log ends:\n%s", got, n, log[max(0, len(log)-2000):])
		}
		return nil
	})
}

// idleMemory waits until the daemon's memory usage has been stable for memorySettleTime, and returns that
// usage.
func idleMemory(ctx context.Context, h *testnet.Host) (last memoryUsage, err error) {
	pid, err := h.ReadFile(daemonPIDFile)
	if err != nil {
		return memoryUsage{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	var lastChange time.Time
	err = wait.Poll(ctx, func(context.Context) error {
		status, err := h.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/status")
		if err != nil {
			return err
		}
		usage, err := parseMemoryUsage(string(status))
		if err != nil {
			return err
		}
		if usage != last {
			last, lastChange = usage, time.Now()
		}
		if time.Since(lastChange) < memorySettleTime {
			return errors.New("the memory of omen-agent run keeps changing")
		}
		return nil
	})
	return last, err
}

// parseMemoryUsage parses the contents of /proc/PID/status.
func parseMemoryUsage(status string) (memoryUsage, error) {
	kib := map[string]int{}
	for _, field := range []string{"RssAnon", "VmSwap", "VmRSS"} {
		_, rest, _ := strings.Cut(status, "\n"+field+":")
		var value int
		if _, err := fmt.Sscan(rest, &value); err != nil {
			return memoryUsage{}, fmt.Errorf("read %s in /proc/PID/status: %w", field, err)
		}
		kib[field] = value
	}
	return memoryUsage{private: kib["RssAnon"] + kib["VmSwap"], resident: kib["VmRSS"]}, nil
}
