// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"path/filepath"

	"funlab.casa/omen/bench/steady"
)

func measureCost(ctx context.Context, b *bench) (map[string]float64, error) {
	return steady.MeasureCost(ctx, steady.Options{
		Plugin: b.tpmPluginPath(), Omen: filepath.Join(b.tools.Bin, "omen"), Version: b.version, DataDir: b.dataDir, Logf: b.notef,
		Hosts: b.fullOrShort(1000, 100),
	})
}

func measureCheckIns(ctx context.Context, b *bench) (map[string]float64, error) {
	return steady.MeasureCheckIns(ctx, steady.Options{
		Plugin: b.tpmPluginPath(), Version: b.version, DataDir: b.dataDir, Hosts: 200, HostsWithSecrets: 200, Rounds: 21,
	})
}
