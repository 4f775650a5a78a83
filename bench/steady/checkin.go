// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"errors"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/testutil/baotest"
)

// MeasureCheckIns enrols a fleet, and returns the server's CPU time for a check-in, with and without a secret.
func MeasureCheckIns(ctx context.Context, o Options) (metrics map[string]float64, err error) {
	f, err := startFleet(ctx, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.cluster.Close()) }()
	if err := f.enrol(ctx, o); err != nil {
		return nil, err
	}
	metrics = map[string]float64{}
	for name, hosts := range map[string][]*host{"check_in_ms": f.hostsWithoutSecrets, "check_in_ms_secrets": f.hostsWithSecrets} {
		seconds := make([]float64, 1+o.Rounds)
		for i := range seconds {
			if seconds[i], err = f.checkInCost(ctx, hosts); err != nil {
				return nil, err
			}
		}
		metrics[name] = 1000 * load.Median(seconds[1:]) // the first round fills the caches
	}
	return metrics, nil
}

func (f *fleet) checkInCost(ctx context.Context, hosts []*host) (seconds float64, err error) {
	before, err := load.CPUTime(f.cluster)
	if err != nil {
		return 0, err
	}
	if err := forEach(ctx, hosts, func(ctx context.Context, _ int, h *host) error { return h.checkIn(ctx) }); err != nil {
		return 0, err
	}
	after, err := load.CPUTime(f.cluster)
	return (after - before).Seconds() / float64(len(hosts)), err
}

// startFleet starts one OpenBao node that has no hosts yet.
func startFleet(ctx context.Context, o Options) (*fleet, error) {
	c, err := baotest.Start(ctx, baotest.Config{Nodes: 1, ParentDir: o.DataDir, LogLevel: "warn", RaftMultiplier: 2, Plugins: []baotest.Plugin{
		{Name: "tpm", Version: o.Version, Binary: o.Plugin},
	}})
	if err != nil {
		return nil, err
	}
	return &fleet{cluster: c, node: c.Nodes[0]}, nil
}
