// SPDX-License-Identifier: Apache-2.0

package controller

import (
	"cmp"
	"slices"

	"golang.org/x/sync/errgroup"
)

const (
	// concurrency is how many requests the controller sends to Keylime at a time.
	concurrency = 8
	// maxKeysPerRound is how many agents one step of a poll contacts. Each may take until a timeout.
	maxKeysPerRound = 32
)

// roundRobin shares a poll's time fairly, so that agents that never respond do not starve the others.
type roundRobin struct {
	round     int
	lastRound map[string]int // the round in which each key last had its turn

	// hasBacklog is set if the last round left out a key that has never had a turn.
	hasBacklog bool
}

// run calls work concurrently for at most maxKeysPerRound keys, those that have waited longest.
func (t *roundRobin) run(keys []string, work func(key string)) {
	t.round++
	last := make(map[string]int, len(keys))
	for _, key := range keys {
		last[key] = t.lastRound[key]
	}
	t.lastRound = last
	slices.SortFunc(keys, func(a, b string) int { return cmp.Or(cmp.Compare(last[a], last[b]), cmp.Compare(a, b)) })
	t.hasBacklog = len(keys) > maxKeysPerRound && last[keys[maxKeysPerRound]] == 0
	var group errgroup.Group
	group.SetLimit(concurrency)
	for _, key := range keys[:min(len(keys), maxKeysPerRound)] {
		last[key] = t.round
		group.Go(func() error {
			work(key)
			return nil
		})
	}
	_ = group.Wait() // work returns no error
}
