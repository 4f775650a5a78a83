// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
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
	Rounds     int
	// Logf receives details that are not part of the metrics.
	Logf func(format string, args ...any)
}

// Measure starts a cluster, enrols the hosts, and measures o.Rounds power cuts. The names of the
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
	results := &roundResults{}
	results.peakRSS, err = measurePeakRSS(ctx, f.cluster, func() error { return results.run(ctx, f, o) })
	if err != nil {
		return nil, err
	}
	metrics = results.metrics(o.Hosts, o.SmallHosts)
	metrics["herd_deferrals"], err = f.deferrals(ctx)
	return metrics, err
}

// roundResults accumulates the results of all rounds.
type roundResults struct {
	seconds, p99, costGrowth, rejectedHosts []float64
	peakRSS                                 float64
}

// run measures the small herd and then the full herd, o.Rounds times.
func (r *roundResults) run(ctx context.Context, f *fleet, o Options) error {
	for range o.Rounds {
		small, err := f.medianSmallHerd(ctx, o)
		if err != nil {
			return err
		}
		full, err := f.rebootAndLogin(ctx, o.Hosts, o.Logf)
		if err != nil {
			return err
		}
		r.add(small, full)
	}
	return nil
}

// medianSmallHerd repeats the small herd, because its few seconds vary by a third between runs.
func (f *fleet) medianSmallHerd(ctx context.Context, o Options) (*herdResult, error) {
	var results []*herdResult
	for range 3 {
		result, err := f.rebootAndLogin(ctx, o.SmallHosts, o.Logf)
		if err != nil {
			return nil, err
		}
		results = append(results, result)
	}
	slices.SortFunc(results, func(a, b *herdResult) int { return cmp.Compare(a.elapsed, b.elapsed) })
	return results[1], nil
}

// add records the results of one round.
func (r *roundResults) add(small, full *herdResult) {
	r.seconds = append(r.seconds, full.elapsed.Seconds())
	r.p99 = append(r.p99, full.percentile(99).Seconds())
	r.rejectedHosts = append(r.rejectedHosts, float64(full.rejectedHosts))
	r.costGrowth = append(r.costGrowth, full.secondsPerHost()/small.secondsPerHost())
}

// rebootAndLogin simulates a power cut for the given number of hosts, and measures their logins and
// the CPU time that the servers spend on them.
func (f *fleet) rebootAndLogin(ctx context.Context, hosts int, logf func(string, ...any)) (*herdResult, error) {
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

func (r *roundResults) metrics(hosts, smallHosts int) map[string]float64 {
	if len(r.seconds) == 0 {
		return nil
	}
	prefix := fmt.Sprintf("herd_%d_", hosts)
	growthName := fmt.Sprintf("herd_cost_growth_%d_to_%d", smallHosts, hosts)
	return map[string]float64{
		prefix + "seconds":     load.Median(r.seconds),
		prefix + "p99_seconds": load.Median(r.p99),
		prefix + "refused":     slices.Max(r.rejectedHosts),
		growthName:             load.Median(r.costGrowth),
		"plugin_rss_mib":       r.peakRSS,
	}
}
