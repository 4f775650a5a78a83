// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"
	"slices"

	"golang.org/x/sync/errgroup"
)

const (
	// maxConcurrentRequests is the maximum number of simultaneous requests to Keylime.
	maxConcurrentRequests = 8
	// maxKeysPerRound limits the number of agents that one step of a poll contacts, because each
	// request may block until its timeout.
	maxKeysPerRound = 32
)

// roundRobin spreads work fairly over successive polls, so that unresponsive agents do not starve
// the others.
type roundRobin struct {
	round     int
	lastRound map[string]int // the round in which each key was last processed

	// hasBacklog is set if the last round skipped a key that has never been processed.
	hasBacklog bool
}

// run calls work concurrently for the keys that have waited longest, up to maxKeysPerRound.
func (r *roundRobin) run(keys []string, work func(key string)) {
	r.round++
	last := make(map[string]int, len(keys))
	for _, key := range keys {
		last[key] = r.lastRound[key]
	}
	r.lastRound = last
	slices.SortFunc(keys, func(a, b string) int { return cmp.Or(cmp.Compare(last[a], last[b]), cmp.Compare(a, b)) })
	r.hasBacklog = len(keys) > maxKeysPerRound && last[keys[maxKeysPerRound]] == 0
	var group errgroup.Group
	group.SetLimit(maxConcurrentRequests)
	for _, key := range keys[:min(len(keys), maxKeysPerRound)] {
		last[key] = r.round
		group.Go(func() error {
			work(key)
			return nil
		})
	}
	_ = group.Wait() // the goroutines always return nil
}
