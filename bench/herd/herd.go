// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/bench/load"
)

// Options configures [Measure].
type Options struct {
	Plugin     string // path of the TPM plugin's binary
	Version    string // version that the plugin reports
	DataDir    string // parent of the servers' data directories; "" for the default temporary directory
	Hosts      int
	SmallHosts int // number of hosts in the smaller herd that is measured for comparison
	// Logf receives details that are not part of the metrics.
	Logf func(format string, args ...any)
}

// Measure starts a cluster, enrols the hosts, and measures a small and a full herd. The names of the
// returned metrics include the number of hosts.
func Measure(ctx context.Context, o Options) (metrics map[string]float64, err error) {
	f, err := newFleet(ctx, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	start := time.Now()
	if err := f.enrol(ctx); err != nil {
		return nil, err
	}
	o.Logf("herd: %d hosts imported in %.1f s", o.Hosts, time.Since(start).Seconds())
	start = time.Now()
	if err := f.pinAKs(ctx); err != nil {
		return nil, err
	}
	o.Logf("herd: %d first logins, 32 at once, in %.0f s", o.Hosts, time.Since(start).Seconds())
	if err := f.preferStandby(ctx); err != nil {
		return nil, err
	}
	return f.measureHerds(ctx, o)
}

// measureHerds measures the small herd and then the full herd.
func (f *fleet) measureHerds(ctx context.Context, o Options) (map[string]float64, error) {
	small, err := f.rebootAndRenew(ctx, o.SmallHosts, o.Logf)
	if err != nil {
		return nil, err
	}
	var full *herdResult
	peakRSS, err := measurePeakRSS(ctx, f.cluster, func() (err error) {
		full, err = f.rebootAndRenew(ctx, o.Hosts, o.Logf)
		return err
	})
	if err != nil {
		return nil, err
	}
	metrics := compareHerds(small, full)
	metrics[full.metricPrefix()+"plugin_rss_mib"] = peakRSS
	metrics[full.metricPrefix()+"deferrals"], err = f.deferrals(ctx)
	return metrics, err
}

// rebootAndRenew simulates a power cut for the given number of hosts, and measures their renewals and
// the CPU time that the servers spend on them.
func (f *fleet) rebootAndRenew(ctx context.Context, hosts int, logf func(string, ...any)) (*herdResult, error) {
	before, err := load.CPUTime(f.cluster)
	if err != nil {
		return nil, err
	}
	result, runErr := runHerd(ctx, f.hosts[:hosts])
	after, err := load.CPUTime(f.cluster)
	result.cpuTime = after - before
	logf("%s", result)
	if runErr != nil {
		err = errors.Join(fmt.Errorf("herd of %d: %w", hosts, runErr), err)
	}
	return result, err
}

func (r *herdResult) metricPrefix() string { return fmt.Sprintf("herd_%d_", len(r.latencies)) }

func compareHerds(small, full *herdResult) map[string]float64 {
	prefix := full.metricPrefix()
	growthName := fmt.Sprintf("herd_cost_growth_%d_to_%d", len(small.latencies), len(full.latencies))
	return map[string]float64{
		prefix + "seconds":     full.elapsed.Seconds(),
		prefix + "p99_seconds": full.percentile(99).Seconds(),
		prefix + "backed_off":  float64(full.backedOffHosts),
		growthName:             full.secondsPerHost() / small.secondsPerHost(),
	}
}
