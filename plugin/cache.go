// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"errors"
	"hash/fnv"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// recordCacheSize is the maximum number of cached records, enough for six records for each of
// twenty thousand hosts: five that a login reads, and the host's report.
const recordCacheSize = 130_000

// recordCache caches the records that logins and lists read, because one read through the plugin
// protocol costs more than all of a login's cryptography.
//
// The cache stays coherent because there is a single writer. Every record is written through
// [backend.transact] in the active node's process, which invalidates the keys that it wrote.
// [recordCache.invalidate] is also called when OpenBao reports that a key has changed. Cached
// records are shared, so callers must not modify them.
//
// A key that ends with a slash represents all records directly under that prefix, and is
// invalidated when any of them changes.
type recordCache struct {
	mu sync.Mutex
	// versions counts invalidations by the hash of the key. With a single counter, the writes of a
	// booting fleet would keep every record out of the cache.
	versions [4096]uint64
	records  *lru.Cache[string, any]
	// unconfirmedWrites holds the storage keys of writes that timed out and may still be applied.
	// These keys are not cached until a later write to them has finished.
	unconfirmedWrites map[string]bool
}

func newRecordCache() (*recordCache, error) {
	records, err := lru.New[string, any](recordCacheSize)
	if err != nil {
		return nil, err
	}
	return &recordCache{records: records, unconfirmedWrites: map[string]bool{}}, nil
}

// lookup returns the cached record for key. On a miss, the caller reads the record from storage and
// passes it to add together with version.
func (c *recordCache) lookup(key string) (record any, version uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	record, ok = c.records.Get(key)
	return record, *c.versionOf(key), ok
}

// add caches a record that was read from storage after a cache miss. version must be the value that
// lookup returned. If the key has been invalidated since then, the record may be stale and is not
// cached. Keys with an unconfirmed write are not cached either.
func (c *recordCache) add(key string, record any, version uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if *c.versionOf(key) == version && !c.hasUnconfirmedWrite(key) {
		c.records.Add(key, record)
	}
}

// versionOf returns the invalidation counter for key. c.mu must be held.
//
// It avoids hash/crc32, whose AVX-512 branch a Skylake Xeon may execute speculatively. Every process
// on the core then runs more slowly, including OpenBao.
func (c *recordCache) versionOf(key string) *uint64 {
	hash := fnv.New32a()
	hash.Write([]byte(key))
	return &c.versions[hash.Sum32()%uint32(len(c.versions))]
}

func (c *recordCache) hasUnconfirmedWrite(key string) bool {
	if !strings.HasSuffix(key, "/") {
		return c.unconfirmedWrites[key]
	}
	for writtenKey := range c.unconfirmedWrites {
		if strings.HasPrefix(writtenKey, key) {
			return true
		}
	}
	return false
}

// invalidate evicts records that have changed.
func (c *recordCache) invalidate(keys ...string) { c.evict(false, keys) }

// markUnconfirmed evicts records that a timed-out write may still change, and keeps them from being
// cached again.
func (c *recordCache) markUnconfirmed(keys ...string) { c.evict(true, keys) }

func (c *recordCache) evict(unconfirmed bool, keys []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, key := range keys {
		for _, stale := range []string{key, key[:strings.LastIndex(key, "/")+1]} {
			*c.versionOf(stale)++
			c.records.Remove(stale)
		}
		if unconfirmed {
			c.unconfirmedWrites[key] = true
		} else {
			delete(c.unconfirmedWrites, key)
		}
	}
}

// recordReader reads records through the cache or, inside a transaction, directly from storage.
type recordReader struct {
	storage logical.Storage
	cache   *recordCache // nil to bypass the cache
}

func (b *backend) cachedReader(s logical.Storage) recordReader {
	return recordReader{storage: s, cache: b.cache}
}

// hashedRecord is implemented by records that need the SHA-256 of their stored bytes, in order to
// detect changes.
type hashedRecord interface{ setStoredHash(sum [sha256.Size]byte) }

// get returns the record at key, or nil if it does not exist. The record is shared with other
// callers. Misses are not cached, because unauthenticated clients could fill the cache by
// requesting nonexistent keys.
func get[T any](ctx context.Context, r recordReader, key string) (*T, error) {
	if r.cache == nil {
		return load[T](ctx, r.storage, key)
	}
	cached, version, ok := r.cache.lookup(key)
	if ok {
		record, _ := cached.(*T) // a given storage key always holds the same record type
		return record, nil
	}
	record, err := load[T](ctx, r.storage, key)
	if err != nil || record == nil {
		return nil, err
	}
	r.cache.add(key, record, version)
	return record, nil
}

// load reads the record at key from storage, bypassing the cache. It returns nil if the record does
// not exist.
func load[T any](ctx context.Context, s logical.Storage, key string) (*T, error) {
	entry, err := s.Get(ctx, key)
	if err != nil || entry == nil {
		return nil, err
	}
	record := new(T)
	if err := entry.DecodeJSON(record); err != nil {
		return nil, attest.Refuse(attest.RuleInternal, "stored %s: %v", key, err)
	}
	if r, ok := any(record).(hashedRecord); ok {
		r.setStoredHash(sha256.Sum256(entry.Value))
	}
	return record, nil
}

func save(ctx context.Context, s logical.Storage, key string, record any) error {
	entry, err := logical.StorageEntryJSON(key, record)
	if err != nil {
		return err
	}
	return s.Put(ctx, entry)
}

// writeTimeout limits the duration of one transaction.
const writeTimeout = 30 * time.Second

// transact runs fn in a transaction and invalidates the keys that fn wrote. All writes of records
// must go through it. The writes are atomic if the storage supports transactions, and fn reads from
// storage, not from the cache.
//
// transact ignores the cancellation of ctx. OpenBao's storage would finish an abandoned commit
// anyway, and the cache could then stay stale forever.
func (b *backend) transact(ctx context.Context, s logical.Storage, fn func(logical.Storage) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), b.writeTimeout)
	defer cancel()
	var writtenKeys []string
	err := logical.WithTransaction(ctx, s, func(s logical.Storage) error {
		return fn(&trackingStorage{Storage: s, writtenKeys: &writtenKeys})
	})
	if err != nil && ctx.Err() != nil {
		b.cache.markUnconfirmed(writtenKeys...)
		return errors.Join(context.DeadlineExceeded, err)
	}
	b.cache.invalidate(writtenKeys...) // even after an error, some writes may have been applied
	return err
}

// trackingStorage records the keys that are written or deleted through it.
type trackingStorage struct {
	logical.Storage
	writtenKeys *[]string
}

func (s *trackingStorage) Put(ctx context.Context, entry *logical.StorageEntry) error {
	*s.writtenKeys = append(*s.writtenKeys, entry.Key)
	return s.Storage.Put(ctx, entry)
}

func (s *trackingStorage) Delete(ctx context.Context, key string) error {
	*s.writtenKeys = append(*s.writtenKeys, key)
	return s.Storage.Delete(ctx, key)
}
