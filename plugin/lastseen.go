// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// lastSeenEntry holds the time and the TPM counters of a TPM's last accepted login.
type lastSeenEntry struct {
	unixTime                 int64  // server time, in seconds
	clock                    uint64 // TPM clock, in milliseconds
	resetCount, restartCount uint32
	// admittedAt is the time of the login on the challengeSealer's monotonic clock. It is 0 for an
	// entry loaded from storage.
	admittedAt time.Duration
}

// lastSeenTable tracks the last accepted login of each TPM without a write per login. Entries are
// kept in memory and flushed in bulk, once a minute and at shutdown. If the node crashes, up to a
// minute of updates is lost: last_seen is then a minute old, and a TPM clock that went backward
// within that minute is not detected.
type lastSeenTable struct {
	mu      sync.Mutex
	shards  [numLastSeenShards]lastSeenShard
	txCount uint64 // committed flush transactions
	legacy  legacyLastSeen
}

type lastSeenShard struct {
	loaded, dirty bool
	byTPM         map[[32]byte]lastSeenEntry
}

const (
	// numLastSeenShards is large because a shard is rewritten completely whenever one of its TPMs
	// has logged in. With a hundred thousand hosts, each shard has about 25 entries.
	numLastSeenShards = 1 << 12
	lastSeenEntrySize = 32 + 8 + 8 + 4 + 4 // bytes per encoded entry
	maxFlushBytes     = 256 << 10          // bytes per transaction; OpenBao allows a megabyte
	maxFlushShards    = 400                // shards per transaction
)

func tpmIDBytes(id attest.TPMID) (b [32]byte) {
	_, _ = hex.Decode(b[:], []byte(strings.TrimPrefix(string(id), "sha256-"))) // the ID was validated on input
	return b
}

// shardIndex returns the shard of a TPM, which is the first twelve bits of its ID.
func shardIndex(tpm [32]byte) int { return int(tpm[0])<<4 | int(tpm[1])>>4 }

func (s *lastSeenTable) shard(tpm [32]byte) *lastSeenShard { return &s.shards[shardIndex(tpm)] }

// get returns the entry of a TPM and reports whether it exists. Only the first access to a shard
// reads from storage.
func (s *lastSeenTable) get(ctx context.Context, storage logical.Storage, id attest.TPMID) (last lastSeenEntry, ok bool, err error) {
	tpm := tpmIDBytes(id)
	if err := s.loadShard(ctx, storage, shardIndex(tpm)); err != nil {
		return lastSeenEntry{}, false, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	last = s.shard(tpm).byTPM[tpm]
	return last, last != lastSeenEntry{}, nil
}

// record stores the entry for an accepted login. The caller must have loaded the shard by calling
// get.
//
// If logins of the same boot complete out of order, the entry keeps the higher TPM clock value and
// the admittedAt that belongs to it. If the older login advanced admittedAt, checkCounters would
// treat the next login as overlapping too, and tolerate another low clock.
func (s *lastSeenTable) record(id attest.TPMID, entry lastSeenEntry) {
	tpm := tpmIDBytes(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	shard := s.shard(tpm)
	if prev, ok := shard.byTPM[tpm]; ok && prev.resetCount == entry.resetCount && prev.restartCount == entry.restartCount {
		if entry.clock < prev.clock {
			entry.clock = prev.clock
			entry.admittedAt = prev.admittedAt
		}
	}
	if shard.byTPM == nil {
		shard.byTPM = map[[32]byte]lastSeenEntry{}
	}
	shard.byTPM[tpm] = entry
	shard.dirty = true
}

// remove deletes the entry of a TPM.
func (s *lastSeenTable) remove(id attest.TPMID) {
	tpm := tpmIDBytes(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	shard := s.shard(tpm)
	if shard.byTPM == nil {
		shard.byTPM = map[[32]byte]lastSeenEntry{}
	}
	// Store a zero entry instead of deleting the key. If the shard is not loaded yet, loading it
	// would otherwise restore the old entry.
	shard.byTPM[tpm] = lastSeenEntry{}
	shard.dirty = true
}

// lastSeenKey returns the storage key of a shard in format version 2. See [legacyLastSeen] for the
// earlier format.
func lastSeenKey(shard int) string { return fmt.Sprintf("%s2/%03x", lastSeenPrefix, shard) }

// loadShard reads shard n from storage unless it is already loaded. It does not hold s.mu during
// the read. Entries in memory are newer and override the stored ones.
func (s *lastSeenTable) loadShard(ctx context.Context, storage logical.Storage, n int) error {
	s.mu.Lock()
	loaded := s.shards[n].loaded
	s.mu.Unlock()
	if loaded {
		return nil
	}
	entry, err := storage.Get(ctx, lastSeenKey(n))
	if err != nil {
		return err
	}
	var stored map[[32]byte]lastSeenEntry
	if entry != nil {
		stored = parseLastSeen(entry.Value)
	} else if stored, err = s.legacy.entriesForShard(ctx, storage, n); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	shard := &s.shards[n]
	if shard.loaded {
		return nil
	}
	maps.Copy(stored, shard.byTPM)
	shard.byTPM = stored
	shard.loaded = true
	return nil
}

// flush writes the dirty shards, in as few transactions as OpenBao's limits allow. It does not
// block logins while it writes.
func (s *lastSeenTable) flush(ctx context.Context, storage logical.Storage) error {
	dirty, err := s.takeDirtyShards(ctx, storage)
	if err != nil {
		return err
	}
	for len(dirty) > 0 {
		n, size := 0, 0
		for n < min(len(dirty), maxFlushShards) && (n == 0 || size+len(dirty[n].value) <= maxFlushBytes) {
			size += len(dirty[n].value)
			n++
		}
		if err := s.writeShards(ctx, storage, dirty[:n]); err != nil {
			s.markDirty(dirty)
			return err
		}
		dirty = dirty[n:]
	}
	return nil
}

// encodedShard is a shard in its storage format, with its index.
type encodedShard struct {
	shard int
	value []byte
}

// takeDirtyShards encodes the dirty shards, loading them first if necessary, and marks them clean.
func (s *lastSeenTable) takeDirtyShards(ctx context.Context, storage logical.Storage) ([]encodedShard, error) {
	for n := range s.shards {
		if !s.isDirty(n) {
			continue
		}
		if err := s.loadShard(ctx, storage, n); err != nil {
			return nil, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var encoded []encodedShard
	for n := range s.shards {
		if !s.shards[n].dirty || !s.shards[n].loaded {
			continue
		}
		encoded = append(encoded, encodedShard{shard: n, value: s.shards[n].encode()})
	}
	for _, shard := range encoded {
		s.shards[shard.shard].dirty = false
	}
	return encoded, nil
}

func (s *lastSeenTable) isDirty(n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.shards[n].dirty
}

// markDirty marks shards as dirty again after a failed write.
func (s *lastSeenTable) markDirty(shards []encodedShard) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, shard := range shards {
		s.shards[shard.shard].dirty = true
	}
}

func (s *lastSeenTable) writeShards(ctx context.Context, storage logical.Storage, shards []encodedShard) error {
	err := logical.WithTransaction(ctx, storage, func(storage logical.Storage) error {
		for _, shard := range shards {
			if err := storage.Put(ctx, &logical.StorageEntry{Key: lastSeenKey(shard.shard), Value: shard.value}); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		s.mu.Lock()
		s.txCount++
		s.mu.Unlock()
	}
	return err
}

// transactionCount returns the number of flush transactions that have been committed.
func (s *lastSeenTable) transactionCount() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.txCount
}

func (s *lastSeenShard) encode() []byte {
	b := make([]byte, 0, len(s.byTPM)*lastSeenEntrySize)
	for tpm, entry := range s.byTPM {
		if entry == (lastSeenEntry{}) {
			continue
		}
		b = append(b, tpm[:]...)
		b = binary.BigEndian.AppendUint64(b, uint64(entry.unixTime))
		b = binary.BigEndian.AppendUint64(b, entry.clock)
		b = binary.BigEndian.AppendUint32(b, entry.resetCount)
		b = binary.BigEndian.AppendUint32(b, entry.restartCount)
	}
	return b
}

// parseLastSeen decodes the output of [lastSeenShard.encode]. A trailing partial entry is ignored.
func parseLastSeen(b []byte) map[[32]byte]lastSeenEntry {
	entries := map[[32]byte]lastSeenEntry{}
	for ; len(b) >= lastSeenEntrySize; b = b[lastSeenEntrySize:] {
		entries[[32]byte(b)] = lastSeenEntry{
			unixTime:     int64(binary.BigEndian.Uint64(b[32:])),
			clock:        binary.BigEndian.Uint64(b[40:]),
			resetCount:   binary.BigEndian.Uint32(b[48:]),
			restartCount: binary.BigEndian.Uint32(b[52:]),
		}
	}
	return entries
}
