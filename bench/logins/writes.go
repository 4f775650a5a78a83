// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/bench/load"
)

// raftWriteLogins is the number of logins over which raft_writes_per_login is measured.
const raftWriteLogins = 1000

// writeCounts holds two counters: all raft writes that the leader has applied, and the plugin's
// batched writes of last-seen times. The second counter comes from the plugin's statistics.
type writeCounts struct{ raftWrites, lastSeenWrites float64 }

func (s *server) readWriteCounts(ctx context.Context) (counts writeCounts, err error) {
	applied, err := s.leader.RaftApplies(ctx)
	if err != nil {
		return counts, err
	}
	admin, err := s.leader.AdminClient()
	if err != nil {
		return counts, err
	}
	statistics, err := admin.Logical().ReadWithContext(ctx, "auth/tpm/statistics")
	if err != nil {
		return counts, err
	}
	number, ok := statistics.Data["last_seen_writes"].(json.Number)
	if !ok {
		return counts, fmt.Errorf("auth/tpm/statistics has no last_seen_writes: %v", statistics.Data)
	}
	// Enrolment has caused writes, so a count of zero means that the counter is broken.
	if applied == 0 {
		return counts, errors.New("the leader counts no raft writes")
	}
	counts.raftWrites = float64(applied)
	counts.lastSeenWrites, err = number.Float64()
	return counts, err
}

// countWritesDuring runs fn, and returns the writes that happened meanwhile and the duration of fn.
func (s *server) countWritesDuring(ctx context.Context, fn func() error) (counts writeCounts, elapsed time.Duration, err error) {
	before, err := s.readWriteCounts(ctx)
	if err != nil {
		return counts, 0, err
	}
	start := time.Now()
	if err := fn(); err != nil {
		return counts, 0, err
	}
	elapsed = time.Since(start)
	after, err := s.readWriteCounts(ctx)
	return writeCounts{after.raftWrites - before.raftWrites, after.lastSeenWrites - before.lastSeenWrites}, elapsed, err
}

// measureRaftWrites counts the raft writes per login of a known host. It subtracts the batched
// writes of last-seen times, and the writes of an idle period of the same length.
func (s *server) measureRaftWrites(ctx context.Context, tpm load.Method, o Options, metrics map[string]float64) error {
	busy, elapsed, err := s.countWritesDuring(ctx, func() error { return runCountedLogins(ctx, tpm) })
	if err != nil {
		return err
	}
	idle, _, err := s.countWritesDuring(ctx, func() error { return sleep(ctx, elapsed) })
	if err != nil {
		return err
	}
	o.Logf("%d renewals in %.1f s: %.0f raft writes, of them %.0f of last-seen times in bulk; idle for as long: %.0f and %.0f",
		raftWriteLogins, elapsed.Seconds(), busy.raftWrites, busy.lastSeenWrites, idle.raftWrites, idle.lastSeenWrites)
	metrics["raft_writes_per_login"] = (busy.raftWrites - busy.lastSeenWrites - (idle.raftWrites - idle.lastSeenWrites)) / raftWriteLogins
	metrics["raft_last_seen_writes"] = busy.lastSeenWrites
	return nil
}

func runCountedLogins(ctx context.Context, tpm load.Method) error {
	group, ctx := errgroup.WithContext(ctx)
	for i := range Concurrency {
		group.Go(func() error {
			for n := i; n < raftWriteLogins; n += Concurrency {
				if err := tpm.Login(ctx, i); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
