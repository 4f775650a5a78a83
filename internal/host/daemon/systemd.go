// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/host/wallclock"
)

// stuckTimeout is the time without a heartbeat after which the main loop counts as stuck. A renewal
// that rolls back several services can take about ten minutes.
const stuckTimeout = 30 * time.Minute

// Systemd implements Supervisor with sd_notify(3). It does nothing if the process was not started
// by a service manager.
type Systemd struct {
	Log           *slog.Logger
	lastHeartbeat atomic.Int64 // CLOCK_MONOTONIC, in nanoseconds
}

// Ready implements Supervisor.
func (s *Systemd) Ready() { s.notify(sd.SdNotifyReady) }

// Stopping implements Supervisor.
func (s *Systemd) Stopping() { s.notify(sd.SdNotifyStopping) }

// Reloading implements Supervisor.
func (s *Systemd) Reloading() {
	s.notify(fmt.Sprintf("%s\nMONOTONIC_USEC=%d", sd.SdNotifyReloading, monotonicNow().Microseconds()))
}

// Status implements Supervisor.
func (s *Systemd) Status(line string) { s.notify("STATUS=" + line) }

// Heartbeat implements Supervisor.
func (s *Systemd) Heartbeat() { s.lastHeartbeat.Store(int64(monotonicNow())) }

// ExtendTimeout implements Supervisor.
func (s *Systemd) ExtendTimeout(extension time.Duration) {
	s.notify(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", extension.Microseconds()))
}

func (s *Systemd) notify(state string) {
	if _, err := sd.SdNotify(false, state); err != nil {
		s.Log.Warn("cannot notify systemd", "state", state, "error", err)
	}
}

// RunWatchdog pings the unit's watchdog until ctx is canceled. It skips the pings while the main
// loop has sent no heartbeat for stuckTimeout.
func (s *Systemd) RunWatchdog(ctx context.Context) {
	interval, err := sd.SdWatchdogEnabled(false)
	if err != nil || interval == 0 {
		return
	}
	tick := time.NewTicker(interval / 2)
	defer tick.Stop()
	for {
		if monotonicNow()-time.Duration(s.lastHeartbeat.Load()) < stuckTimeout {
			s.notify(sd.SdNotifyWatchdog)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// monotonicNow reads CLOCK_MONOTONIC. Like systemd's watchdog, that clock stops during suspend.
func monotonicNow() time.Duration { return readClock(unix.CLOCK_MONOTONIC) }

func readClock(clock int32) time.Duration {
	var now unix.Timespec
	if unix.ClockGettime(clock, &now) != nil { // cannot fail for the clocks used here
		return 0
	}
	return time.Duration(now.Nano())
}

// WallClock implements Clock with the system's clocks.
type WallClock struct{}

// Now implements Clock.
func (WallClock) Now() time.Time { return time.Now() }

// Elapsed implements Clock with CLOCK_BOOTTIME, which includes time spent in suspend.
func (WallClock) Elapsed() time.Duration { return wallclock.Uptime() }

// WaitUntil implements Clock.
func (WallClock) WaitUntil(ctx context.Context, t time.Time) error {
	_, err := wallclock.WaitUntil(ctx, t)
	return err
}
