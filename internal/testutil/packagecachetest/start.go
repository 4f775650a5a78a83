// SPDX-License-Identifier: Apache-2.0

// Package packagecachetest runs the program of omen-agent-packages.service in a test's own process.
package packagecachetest

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/packagecache"
)

// Start returns a start function for [packagecache.NewClient]. After its first call, the real program
// answers requests until the test ends. The program updates an index as often as it needs to.
func Start(t testing.TB, root string) func(context.Context) error {
	fetcher := packagecache.Fetcher{
		Root: root, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		UpdateInterval: time.Millisecond, IdleTimeout: time.Hour,
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	start := sync.OnceFunc(func() {
		running.Go(func() {
			if err := fetcher.Run(t.Context()); err != nil {
				t.Errorf("%s: %v", packagecache.Unit, err)
			}
		})
	})
	return func(context.Context) error {
		start()
		return nil
	}
}
