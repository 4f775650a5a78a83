// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// legacyLastSeen reads last-seen entries in the format of v0.1.0, which used 64 shards selected by
// the first byte of the TPM ID. It is the fallback for shards that do not exist in the current
// format yet. The active node migrates all shards in its first periodic run.
type legacyLastSeen struct {
	mu       sync.Mutex
	migrated bool
	loaded   map[int]map[[32]byte]lastSeenEntry // entries read so far, by legacy shard
}

const numLegacyShards = 64

func legacyLastSeenKey(shard int) string { return fmt.Sprintf("%s%02x", lastSeenPrefix, shard) }

// entriesForShard returns the legacy entries that belong to shard n of the current format.
func (l *legacyLastSeen) entriesForShard(ctx context.Context, storage logical.Storage, n int) (map[[32]byte]lastSeenEntry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := map[[32]byte]lastSeenEntry{}
	if l.migrated {
		return entries, nil
	}
	legacyShard := (n >> 4) % numLegacyShards
	if l.loaded[legacyShard] == nil {
		entry, err := storage.Get(ctx, legacyLastSeenKey(legacyShard))
		if err != nil {
			return nil, err
		}
		if l.loaded == nil {
			l.loaded = map[int]map[[32]byte]lastSeenEntry{}
		}
		l.loaded[legacyShard] = map[[32]byte]lastSeenEntry{}
		if entry != nil {
			l.loaded[legacyShard] = parseLastSeen(entry.Value)
		}
	}
	maps.Copy(entries, l.loaded[legacyShard])
	maps.DeleteFunc(entries, func(tpm [32]byte, _ lastSeenEntry) bool { return shardIndex(tpm) != n })
	return entries, nil
}

// migrateLegacy rewrites the legacy shards in the current format, and then deletes them.
func (s *lastSeenTable) migrateLegacy(ctx context.Context, storage logical.Storage) error {
	s.legacy.mu.Lock()
	migrated := s.legacy.migrated
	s.legacy.mu.Unlock()
	if migrated {
		return nil
	}
	names, err := storage.List(ctx, lastSeenPrefix)
	if err != nil {
		return err
	}
	var legacyKeys []string
	for _, name := range names {
		if !strings.HasSuffix(name, "/") {
			legacyKeys = append(legacyKeys, lastSeenPrefix+name)
		}
	}
	if len(legacyKeys) > 0 {
		if err := s.rewriteAllShards(ctx, storage); err != nil {
			return err
		}
	}
	for _, key := range legacyKeys {
		if err := storage.Delete(ctx, key); err != nil {
			return err
		}
	}
	s.legacy.mu.Lock()
	defer s.legacy.mu.Unlock()
	s.legacy.migrated = true
	s.legacy.loaded = nil
	return nil
}

// rewriteAllShards loads all shards and writes those that have entries.
func (s *lastSeenTable) rewriteAllShards(ctx context.Context, storage logical.Storage) error {
	for n := range s.shards {
		if err := s.loadShard(ctx, storage, n); err != nil {
			return err
		}
		s.mu.Lock()
		s.shards[n].dirty = s.shards[n].dirty || len(s.shards[n].byTPM) > 0
		s.mu.Unlock()
	}
	return s.flush(ctx, storage)
}
