// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"path/filepath"

	"funlab.casa/omen/bench/steady"
	"funlab.casa/omen/internal/testutil/scenarios"
)

// traceSubcommand is the subcommand that records the agent's requests inside a test network.
const traceSubcommand = "trace"

func traceAgent(ctx context.Context, s *scenarios.Env) (map[string]float64, error) {
	return steady.TraceAgent(ctx, s.Network)
}

// measureSteadyState records the requests of the real agent, and then measures a simulated fleet
// that sends the same requests.
func measureSteadyState(ctx context.Context, b *bench) (map[string]float64, error) {
	trace, err := runInTestNetwork(ctx, b, traceSubcommand)
	if err != nil {
		return nil, err
	}
	return steady.Measure(ctx, steady.Options{
		Plugin: b.tpmPluginPath(), Version: b.version, DataDir: b.dataDir, AgentTrace: trace, Logf: b.notef,
		Hosts: b.fullOrShort(3000, 300), HostsWithSecrets: b.fullOrShort(1000, 100), Rounds: b.fullOrShort(3, 1),
	})
}

func measureLifecycle(ctx context.Context, b *bench, hosts int) (map[string]float64, error) {
	return steady.MeasureLifecycle(ctx, steady.Options{
		Plugin: b.tpmPluginPath(), Omen: filepath.Join(b.tools.Bin, "omen"), Version: b.version, DataDir: b.dataDir, Logf: b.notef,
		Hosts: hosts,
	})
}
