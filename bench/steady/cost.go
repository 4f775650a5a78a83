// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"errors"
	"slices"
	"time"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/operator/openbao"
)

// A costRun holds the fleets and the results of [MeasureCost].
type costRun struct {
	small, large *lifecycle
	released     *lifecycle // as many hosts as large, with the released plugin
	metrics      map[string]float64
}

// MeasureCost measures the commands about one host and the plugin's host list, in a
// fleet of o.Hosts hosts. The binary releasedPlugin must also report o.Version.
func MeasureCost(ctx context.Context, o Options, releasedPlugin string) (_ map[string]float64, err error) {
	c := costRun{metrics: map[string]float64{}}
	if c.small, err = startRenewedFleet(ctx, o, o.Hosts/sizeFactor, (*lifecycle).storeExpired); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.small.close()) }()
	if c.large, err = startRenewedFleet(ctx, o, o.Hosts, (*lifecycle).storeExpired); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.large.close()) }()
	o.Plugin = releasedPlugin
	if c.released, err = startRenewedFleet(ctx, o, o.Hosts); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.released.close()) }()

	// The approval is last, because it adds a host that never joins.
	for _, step := range []func(context.Context) error{
		c.measureHostList, c.measureHost, c.measureApply, c.measureApprove,
	} {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	return c.metrics, nil
}

// startRenewedFleet returns a fleet in which every host has reported its certificates.
func startRenewedFleet(ctx context.Context, o Options, size int, beforeRenewal ...action) (*lifecycle, error) {
	l, err := startLifecycle(ctx, o, size)
	if err != nil {
		return nil, err
	}
	enrol := []action{(*lifecycle).writeFleetFile, timeOmen("apply", 0, "apply", "--yes")}
	for _, step := range slices.Concat(enrol, beforeRenewal, []action{(*lifecycle).renewAll}) {
		if err := step(l, ctx); err != nil {
			closeErr := l.close()
			return nil, errors.Join(err, closeErr)
		}
	}
	return l, nil
}

func (c *costRun) measureHostList(ctx context.Context) error {
	// Single pairs vary by more than the margin of the target, so the median needs many pairs.
	const pairs = 40
	seconds := map[*lifecycle][]float64{}
	for range 1 + pairs {
		for _, l := range []*lifecycle{c.released, c.large} {
			cpu, err := l.hostListCPUTime(ctx)
			if err != nil {
				return err
			}
			seconds[l] = append(seconds[l], cpu.Seconds())
		}
	}
	// The first pair fills the caches.
	current, released := seconds[c.large][1:], seconds[c.released][1:]
	c.large.options.Logf("CPU seconds of the host list: %.3f, and %.3f with the released plugin", current, released)
	c.metrics["host_list_cpu_over_released"] = load.MedianRatio(current, released)
	return nil
}

// hostListCPUTime returns the server's CPU time for one detailed list. It takes the mean of several
// lists, because the kernel counts in ticks of 10 ms.
func (l *lifecycle) hostListCPUTime(ctx context.Context) (time.Duration, error) {
	const listedHosts = 2000
	lists := max(1, listedHosts/len(l.hosts))
	before, err := load.CPUTime(l.cluster)
	if err != nil {
		return 0, err
	}
	for range lists {
		list, err := l.admin.Logical().ListWithContext(ctx, openbao.DefaultAuthPath+"/hosts/detailed")
		if err != nil {
			return 0, err
		}
		if list == nil {
			return 0, errors.New("the host list is empty")
		}
	}
	after, err := load.CPUTime(l.cluster)
	return (after - before) / time.Duration(lists), err
}
