// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"

	"funlab.casa/omen/bench/steady"
	"funlab.casa/omen/internal/testutil/scenarios"
)

// tracePart is the argument with which this program records the agent's requests in a world.
const tracePart = "trace"

func traceAgent(ctx context.Context, s *scenarios.Story) (map[string]float64, error) {
	return steady.TraceAgent(ctx, s.World)
}

// steadyState records the requests of the real agent, and then has a simulated fleet send them.
func steadyState(ctx context.Context, b *bench) (map[string]float64, error) {
	trace, err := inWorld(ctx, b, tracePart)
	if err != nil {
		return nil, err
	}
	return steady.Measure(ctx, steady.Options{
		Plugin: b.tpm(), Version: b.version, Parent: b.data, Agent: trace, Report: b.remark,
		Hosts: b.pick(3000, 300), HostsWithSecrets: b.pick(1000, 100), Rounds: b.pick(3, 1),
	})
}
