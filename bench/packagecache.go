// SPDX-License-Identifier: Apache-2.0

package main

import "context"

var packageCacheMetrics = []namedMetric{
	{"downloads_per_package", atMost(1, "downloads of each package by the tenant's host, when 100 hosts install the same update")},
	{"digest_cpu_over_dpkg_deb", atMost(1.2, "CPU time to turn up to 300 of this machine's packages into digests ÷ that of `dpkg-deb` and `sha256sum`")},
	{"download_and_digest_cpu_over_dpkg_deb", noTarget("the same, including apt's downloads from a local server")},
}

// measurePackageCache runs the Go benchmarks of package packagecache, which report [packageCacheMetrics].
func measurePackageCache(ctx context.Context, b *bench) (map[string]float64, error) {
	var output []byte
	for name, size := range map[string]int{"FleetUpdate": 100, "Digests": b.fullOrShort(300, 10)} {
		lines, err := b.runGoBenchmark(ctx, "./internal/host/packagecache", name, size)
		if err != nil {
			return nil, err
		}
		output = append(output, lines...)
	}
	return parseGoBenchmark(output, packageCacheMetrics)
}
