// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"context"
	"errors"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
)

// measurePeakRSS runs fn and returns the highest RSS that the plugin reached on any node meanwhile,
// in MiB.
func measurePeakRSS(ctx context.Context, c *baotest.Cluster, fn func() error) (mib float64, err error) {
	ctx, stop := context.WithCancel(ctx)
	result := make(chan float64, 1)
	go func() { result <- samplePeakRSS(ctx, c) }()
	err = fn()
	stop()
	mib = <-result
	if mib == 0 {
		err = errors.Join(err, errors.New("the plugin's process was not found"))
	}
	return mib, err
}

// samplePeakRSS samples the plugins' RSS every 250 ms until ctx is done, and once more after that.
// It returns the maximum.
func samplePeakRSS(ctx context.Context, c *baotest.Cluster) (peakMiB float64) {
	ticker := time.NewTicker(250 * time.Millisecond)
	defer ticker.Stop()
	for {
		peakMiB = max(peakMiB, maxPluginRSS(c))
		select {
		case <-ctx.Done():
			return max(peakMiB, maxPluginRSS(c))
		case <-ticker.C:
		}
	}
}

// maxPluginRSS returns the RSS of the largest plugin process, in MiB.
func maxPluginRSS(c *baotest.Cluster) (maxMiB float64) {
	for _, node := range c.Nodes {
		processes, err := node.PluginProcesses()
		if err != nil {
			continue // skip this node; measurePeakRSS fails if it gets no samples
		}
		for _, p := range processes {
			if rss, err := p.RSS(); err == nil {
				maxMiB = max(maxMiB, float64(rss)/(1<<20))
			}
		}
	}
	return maxMiB
}
