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
	// maxTurns is how many agents one step of a poll contacts. Each may take until a timeout.
	maxTurns = 32
)

// turns shares a poll's time fairly, so that agents that never respond do not starve the others.
type turns struct {
	round int
	last  map[string]int // the round in which each key last had its turn

	// backlog is set if the last round left out a key that has never had a turn.
	backlog bool
}

// run calls work concurrently for at most maxTurns keys, those that have waited longest.
func (t *turns) run(keys []string, work func(key string)) {
	t.round++
	last := make(map[string]int, len(keys))
	for _, key := range keys {
		last[key] = t.last[key]
	}
	t.last = last
	slices.SortFunc(keys, func(a, b string) int { return cmp.Or(cmp.Compare(last[a], last[b]), cmp.Compare(a, b)) })
	t.backlog = len(keys) > maxTurns && last[keys[maxTurns]] == 0
	var group errgroup.Group
	group.SetLimit(concurrency)
	for _, key := range keys[:min(len(keys), maxTurns)] {
		last[key] = t.round
		group.Go(func() error {
			work(key)
			return nil
		})
	}
	_ = group.Wait() // work returns no error
}
