// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/bench/load"
)

// The mean intervals of an agent with default settings.
const (
	checkInInterval        = 41*time.Minute + 30*time.Second // 35 to 48 minutes
	secretsCheckInInterval = 9 * time.Minute                 // 8 to 10 minutes
	renewalInterval        = 15 * time.Hour                  // 14 to 16 hours
)

// concurrency is the number of hosts that talk to the server at once while it is saturated.
const concurrency = 16

// A workload is the mix of check-ins and renewals of hosts with the same check-in interval. A
// session is one check-in or one renewal.
type workload struct {
	fleet    *fleet
	hosts    []*host
	interval time.Duration
}

// sessionsPerSecond returns the average rate of sessions of a single host.
func (w workload) sessionsPerSecond() float64 {
	return 1/w.interval.Seconds() + 1/renewalInterval.Seconds()
}

// runSession runs the i-th session of the workload on h. Renewals are at least as frequent as in a
// real fleet.
func (w workload) runSession(ctx context.Context, i int, h *host) error {
	if i%int(renewalInterval/w.interval) == 0 {
		return h.renew(ctx)
	}
	return h.checkIn(ctx)
}

// saturate runs one session for each host, as fast as the server responds. It returns the size of
// the fleet that would generate sessions at that rate.
func (w workload) saturate(ctx context.Context, logf func(string, ...any)) (hosts float64, err error) {
	elapsed, cpu, err := w.measure(ctx, func() error { return forEach(ctx, w.hosts, w.runSession) })
	if err != nil {
		return 0, err
	}
	sessions := float64(len(w.hosts))
	rate := sessions / elapsed.Seconds()
	logf("steady state, a check-in every %s: at most %.0f check-ins and renewals per second, each with %.1f ms of CPU time in OpenBao and the plugin",
		w.interval, rate, 1000*cpu.Seconds()/sessions)
	return rate / w.sessionsPerSecond(), nil
}

// runPaced runs one session for each host, at the rate of a fleet of the given size. It returns the
// number of cores that OpenBao and the plugin used.
func (w workload) runPaced(ctx context.Context, fleetSize int) (cores float64, err error) {
	spacing := time.Duration(float64(time.Second) / (float64(fleetSize) * w.sessionsPerSecond()))
	duration := time.Duration(len(w.hosts)) * spacing
	_, cpu, err := w.measure(ctx, func() error {
		ticker := time.NewTicker(spacing)
		defer ticker.Stop()
		group, ctx := errgroup.WithContext(ctx)
		for i, h := range w.hosts {
			select {
			case <-ticker.C:
				group.Go(func() error { return w.runSession(ctx, i, h) })
			case <-ctx.Done():
				_ = group.Wait() // context.Cause returns the same error
				return context.Cause(ctx)
			}
		}
		return group.Wait()
	})
	// Divide by the planned duration. Dividing by the actual duration would understate the load if
	// the run fell behind.
	return cpu.Seconds() / duration.Seconds(), err
}

// measure empties the caches and calls run. It returns the duration of run and the CPU time that
// the server used meanwhile.
func (w workload) measure(ctx context.Context, run func() error) (elapsed, cpu time.Duration, err error) {
	if err := w.fleet.emptyCaches(ctx); err != nil {
		return 0, 0, err
	}
	before, err := load.CPUTime(w.fleet.cluster)
	if err != nil {
		return 0, 0, err
	}
	start := time.Now()
	if err := run(); err != nil {
		return 0, 0, err
	}
	elapsed = time.Since(start)
	after, err := load.CPUTime(w.fleet.cluster)
	return elapsed, after - before, err
}

func forEach(ctx context.Context, hosts []*host, run func(context.Context, int, *host) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(concurrency)
	for i, h := range hosts {
		group.Go(func() error {
			if err := run(ctx, i, h); err != nil {
				return fmt.Errorf("%s: %w", h.name, err)
			}
			return nil
		})
	}
	return group.Wait()
}
