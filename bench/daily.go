// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"maps"
	"path/filepath"

	"funlab.casa/omen/bench/polling"
	"funlab.casa/omen/bench/steady"
	"funlab.casa/omen/internal/testutil/scenarios"
)

// keylimeAuditSubcommand is the subcommand that measures the audit log of a poll inside a test network.
const keylimeAuditSubcommand = "keylime-audit"

const (
	// auditedAgents is small, because a poll's fixed size weighs more on each host of a small fleet.
	auditedAgents = 100
	pollsPerDay   = 24 * 60
)

func measurePollAuditLog(ctx context.Context, s *scenarios.Env) (map[string]float64, error) {
	size, err := polling.MeasureAuditLog(ctx, s.Network, auditedAgents)
	return map[string]float64{"audit_poll_kb": size / 1000}, err
}

// measureDaily measures the recurring costs of a fleet, and what Keylime's polls add to its audit log.
func measureDaily(ctx context.Context, b *bench) (map[string]float64, error) {
	polls, err := runInTestNetwork(ctx, b, keylimeAuditSubcommand)
	if err != nil {
		return nil, err
	}
	b.notef("a poll of %d agents logged %.2f kB", auditedAgents, polls["audit_poll_kb"])
	metrics, err := steady.MeasureDaily(ctx, b.dailyOptions())
	if err != nil {
		return nil, err
	}
	maps.Copy(metrics, polls)
	without := metrics["audit_mb_per_host_day"]
	added := metrics["audit_poll_kb"] / 1000 * pollsPerDay / auditedAgents
	metrics["audit_keylime_over_plain"] = (without + added) / without
	return metrics, nil
}

func measureStatusWithKeylime(ctx context.Context, b *bench) (map[string]float64, error) {
	return steady.MeasureStatusWithKeylime(ctx, b.dailyOptions())
}

func (b *bench) dailyOptions() steady.Options {
	return steady.Options{
		Plugin: b.tpmPluginPath(), Omen: filepath.Join(b.tools.Bin, "omen"), Version: b.version, DataDir: b.dataDir, Logf: b.notef,
		Hosts: b.fullOrShort(defaultFleetSize, 100),
	}
}
