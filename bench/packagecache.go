// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
)

var packageCacheMetrics = []namedMetric{
	{"downloads_per_package", atMost(1, "downloads of each package by the tenant's host, when 100 hosts install the same update")},
	{"digest_cpu_over_dpkg_deb", atMost(1.2, "CPU time to turn up to 300 of this machine's packages into digests ÷ that of `dpkg-deb` and `sha256sum`")},
	{"download_and_digest_cpu_over_dpkg_deb", noTarget("the same, including apt's downloads from a local server")},
}

// measurePackageCache runs the Go benchmarks of package packagecache, which report [packageCacheMetrics].
func measurePackageCache(ctx context.Context, b *bench) (map[string]float64, error) {
	var output []byte
	for name, size := range map[string]int{"FleetUpdate": 100, "Digests": b.fullOrShort(300, 10)} {
		cmd := exec.CommandContext(ctx, "go", "test", "-trimpath", "-vet=off", "-timeout=30m", "-run=^$",
			"-bench=^Benchmark"+name+"$", fmt.Sprintf("-benchtime=%dx", size), "./internal/host/packagecache")
		cmd.Dir = b.tools.Module
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		lines, err := cmd.CombinedOutput()
		if err != nil {
			return nil, fmt.Errorf("%w\n%s", err, lines)
		}
		output = append(output, lines...)
	}
	metrics := map[string]float64{}
	for _, m := range packageCacheMetrics {
		match := regexp.MustCompile(`([0-9.]+) ` + m.name + `\b`).FindSubmatch(output)
		if match == nil {
			return nil, fmt.Errorf("no %s in:\n%s", m.name, output)
		}
		value, err := strconv.ParseFloat(string(match[1]), 64)
		if err != nil {
			return nil, err
		}
		metrics[m.name] = value
	}
	return metrics, nil
}
