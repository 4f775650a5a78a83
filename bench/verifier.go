// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"maps"
	"time"

	"funlab.casa/omen/bench/polling"
	"funlab.casa/omen/internal/testutil/scenarios"
)

// These subcommands measure the verifier inside a test network, each with one quote_interval.
const (
	verifier2sSubcommand  = "verifier-2s"
	verifier30sSubcommand = "verifier-30s"
)

var verifierMetrics = []namedMetric{
	{"verifier_2s_ms_per_quote", noTarget("ms of CPU time for each quote, at 2 seconds")},
	{"verifier_2s_hosts_per_core", noTarget("extrapolated: hosts whose quotes would fill one core")},
	{"verifier_2s_mib", noTarget("MiB of the verifier's memory (PSS) with the 20 hosts")},
	{"verifier_30s_ms_per_quote", noTarget("ms of CPU time for each quote, at 30 seconds")},
	{"verifier_30s_hosts_per_core", noTarget("extrapolated: hosts whose quotes would fill one core")},
	{"verifier_30s_mib", noTarget("MiB of the verifier's memory (PSS) with the 200 hosts")},
}

func newCapacityBenchmark(hosts int, quoteInterval time.Duration) *networkBenchmark {
	return &networkBenchmark{scenarios.FleetSteps()[:2], func(ctx context.Context, s *scenarios.Env) (map[string]float64, error) {
		return polling.MeasureCapacity(ctx, s.Network, hosts, quoteInterval)
	}}
}

// measureVerifier returns [verifierMetrics].
func measureVerifier(ctx context.Context, b *bench) (map[string]float64, error) {
	metrics := map[string]float64{}
	for _, subcommand := range []string{verifier2sSubcommand, verifier30sSubcommand} {
		measured, err := runInTestNetwork(ctx, b, subcommand)
		if err != nil {
			return nil, err
		}
		maps.Copy(metrics, measured)
	}
	return metrics, nil
}
