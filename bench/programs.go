// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"strconv"
)

// measurePrograms measures attest_programs in the controller, in the package cache and on a host.
func measurePrograms(ctx context.Context, b *bench) (map[string]float64, error) {
	metrics, err := runInTestNetwork(ctx, b, programsSubcommand)
	if err != nil {
		return nil, err
	}
	cacheMetrics, err := measurePackageCache(ctx, b)
	if err != nil {
		return nil, err
	}
	maps.Copy(metrics, cacheMetrics)
	metrics["unattended_upgrade_list_writes"], err = countListWrites(ctx, b)
	return metrics, err
}

// countListWrites runs the test that calls apt as unattended-upgrades does, and returns the count that it logs.
func countListWrites(ctx context.Context, b *bench) (float64, error) {
	cmd := exec.CommandContext(ctx, "go", "test", "-trimpath", "-vet=off", "-count=1", "-v", "-run=^TestUnattendedUpgradeWritesListOnce$", "./internal/host/aptgate")
	cmd.Dir = b.tools.Module
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	output, err := cmd.CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("%w\n%s", err, output)
	}
	match := regexp.MustCompile(`list writes: (\d+)`).FindSubmatch(output)
	if match == nil {
		return 0, fmt.Errorf("no count of list writes in:\n%s", output)
	}
	return strconv.ParseFloat(string(match[1]), 64)
}
