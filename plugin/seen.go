// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// lastSeenEntry is what the last login of a TPM said about its time.
type lastSeenEntry struct {
	unixTime                 int64  // Unix seconds, by our clock
	clock                    uint64 // milliseconds, by the TPM's
	resetCount, restartCount uint32
	// admittedAt is when it was, on the challenges' clock; 0 for one that was read
	// from the storage.
	admittedAt time.Duration
}

// lastSeenTable remember when each TPM was last let in, without a write for each
// login: they are kept in memory and go to the storage in bulk, once a minute
// and at the end. A node that dies takes at most that minute with it: last_seen
// is then a minute old, and a TPM clock that fell within that minute is not
// noticed.
type lastSeenTable struct {
	mu      sync.Mutex
	shards  [numLastSeenShards]lastSeenShard
	txCount uint64 // transactions that went to the storage
	legacy  legacyLastSeen
}

type lastSeenShard struct {
	loaded, dirty bool
	byTPM         map[[32]byte]lastSeenEntry
}

const (
	// A shard is written whole when one of its TPMs logged in: of a hundred thousand
	// hosts each has some 25.
	numLastSeenShards = 1 << 12
	lastSeenEntrySize = 32 + 8 + 8 + 4 + 4 // bytes of a stored sighting
	maxFlushBytes     = 256 << 10          // bytes of one transaction: OpenBao takes a megabyte
	maxFlushShards    = 400                // shards of one transaction
)

func tpmIDBytes(id attest.TPMID) (b [32]byte) {
	_, _ = hex.Decode(b[:], []byte(strings.TrimPrefix(string(id), "sha256-"))) // an ID of ours: checked when it came in
	return b
}

// shardIndex is the place of a TPM: by the first twelve bits of its ID.
func shardIndex(tpm [32]byte) int { return int(tpm[0])<<4 | int(tpm[1])>>4 }

func (s *lastSeenTable) shard(tpm [32]byte) *lastSeenShard { return &s.shards[shardIndex(tpm)] }

// get is the last sighting of a TPM; ok says whether there is one. It reads the
// storage the first time only.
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

// record remembers a login. Of two that overlap the later reading of the TPM's
// clock stays, and the moment it was let in with it: an older one does not excuse
// the next. The shard was loaded by last.
func (s *lastSeenTable) record(id attest.TPMID, entry lastSeenEntry) {
	tpm := tpmIDBytes(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	shard := s.shard(tpm)
	if prev, ok := shard.byTPM[tpm]; ok && prev.resetCount == entry.resetCount && prev.restartCount == entry.restartCount {
		if entry.clock < prev.clock {
			entry.clock, entry.admittedAt = prev.clock, prev.admittedAt
		}
	}
	if shard.byTPM == nil {
		shard.byTPM = map[[32]byte]lastSeenEntry{}
	}
	shard.byTPM[tpm], shard.dirty = entry, true
}

// remove drops a TPM.
func (s *lastSeenTable) remove(id attest.TPMID) {
	tpm := tpmIDBytes(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	shard := s.shard(tpm)
	if shard.byTPM == nil {
		shard.byTPM = map[[32]byte]lastSeenEntry{}
	}
	// A zero sighting, not a missing one: the shard may not be loaded yet.
	shard.byTPM[tpm], shard.dirty = lastSeenEntry{}, true
}

// lastSeenKey is where a shard is stored: in the second form, see [legacyLastSeen].
func lastSeenKey(shard int) string { return fmt.Sprintf("%s2/%03x", lastSeenPrefix, shard) }

// loadShard reads a shard that was not read yet, and keeps nobody waiting meanwhile.
// What memory knows is newer.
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
	for tpm, newer := range shard.byTPM {
		stored[tpm] = newer
	}
	shard.byTPM, shard.loaded = stored, true
	return nil
}

// flush writes the shards that changed, in as few transactions as OpenBao's
// bounds allow. Logins go on meanwhile.
func (s *lastSeenTable) flush(ctx context.Context, storage logical.Storage) error {
	dirty, err := s.takeDirty(ctx, storage)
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

// encodedShard is a shard as it is stored.
type encodedShard struct {
	shard int
	value []byte
}

// takeDirty takes a copy of the shards that changed and holds them clean.
func (s *lastSeenTable) takeDirty(ctx context.Context, storage logical.Storage) ([]encodedShard, error) {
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

// markDirty marks shards whose write did not succeed.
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

// transactionCount is how many transactions have gone to the storage.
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

// parseLastSeen reads what bytes wrote; a piece at the end that is no sighting
// is none.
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
