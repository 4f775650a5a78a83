// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"
	"log/slog"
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
func (r *roundRobin) run(log *slog.Logger, keys []string, work func(key string)) {
	r.round++
	last := make(map[string]int, len(keys))
	for _, key := range keys {
		last[key] = r.lastRound[key]
	}
	r.lastRound = last
	slices.SortFunc(keys, func(a, b string) int { return cmp.Or(cmp.Compare(last[a], last[b]), cmp.Compare(a, b)) })
	r.hasBacklog = len(keys) > maxKeysPerRound && last[keys[maxKeysPerRound]] == 0
	selected := keys[:min(len(keys), maxKeysPerRound)]
	for _, key := range selected {
		last[key] = r.round
	}
	forEach(log, selected, work)
}

// forEach calls work concurrently for all keys. A panic affects only its own key.
func forEach(log *slog.Logger, keys []string, work func(key string)) {
	var group errgroup.Group
	group.SetLimit(maxConcurrentRequests)
	for _, key := range keys {
		group.Go(func() error {
			return catchPanic(log, func() error {
				work(key)
				return nil
			})
		})
	}
	_ = group.Wait() // catchPanic has logged the only possible error
}
