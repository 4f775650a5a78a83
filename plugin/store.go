// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"errors"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// recordCacheSize is how many records a store keeps in memory: three for each of twenty
// thousand hosts.
const recordCacheSize = 1 << 16

// recordCache keeps what logins have read of a mount's storage in memory, because a
// read through the plugin protocol costs more than all of a login's arithmetic.
//
// It is right because there is one writer: every write of a record goes through
// [backend.transact] of the active node's process, which drops what it wrote, and
// [store.invalidate] is called when OpenBao says that a record changed beneath us. A
// record that is kept is shared: nobody may change it.
//
// A key that ends with a slash stands for all records below it: a change of any of them
// drops it.
type recordCache struct {
	mu      sync.Mutex
	version uint64 // how often something was dropped
	records *lru.Cache[string, any]
	// uncertain are records that a write may still change after we gave up waiting
	// for it. They are not kept until a later write of them has ended.
	uncertain map[string]bool
}

func newRecordCache() (*recordCache, error) {
	records, err := lru.New[string, any](recordCacheSize)
	if err != nil {
		return nil, err
	}
	return &recordCache{records: records, uncertain: map[string]bool{}}, nil
}

// lookup returns what is kept under key, and else the state to give to keep.
func (c *recordCache) lookup(key string) (record any, version uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	record, ok = c.records.Get(key)
	return record, c.version, ok
}

// add keeps a record that was read after look, unless something was dropped in
// between: then it may be an old one.
func (c *recordCache) add(key string, record any, version uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.version == version && !c.isUncertain(key) {
		c.records.Add(key, record)
	}
}

func (c *recordCache) isUncertain(key string) bool {
	if !strings.HasSuffix(key, "/") {
		return c.uncertain[key]
	}
	for uncertainKey := range c.uncertain {
		if strings.HasPrefix(uncertainKey, key) {
			return true
		}
	}
	return false
}

// invalidate forgets records that changed.
func (c *recordCache) invalidate(keys ...string) { c.evict(false, keys) }

// markUncertain forgets records of which nobody knows whether they still change.
func (c *recordCache) markUncertain(keys ...string) { c.evict(true, keys) }

func (c *recordCache) evict(uncertain bool, keys []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.version++
	for _, key := range keys {
		c.records.Remove(key)
		c.records.Remove(key[:strings.LastIndex(key, "/")+1])
		if uncertain {
			c.uncertain[key] = true
		} else {
			delete(c.uncertain, key)
		}
	}
}

// recordReader reads records, through the store or, in a transaction, without it.
type recordReader struct {
	storage logical.Storage
	cache   *recordCache // nil: always the storage itself
}

func (b *backend) cachedReader(s logical.Storage) recordReader {
	return recordReader{storage: s, cache: b.cache}
}

// hashedRecord is a record that wants to know by which hash it is stored: another
// hash, another content.
type hashedRecord interface{ setStoredHash(sum [sha256.Size]byte) }

// get reads one record; nil means that there is none. The record is shared. That
// there is none is not kept: strangers ask for what there is not, and would fill
// the store with it.
func get[T any](ctx context.Context, r recordReader, key string) (*T, error) {
	if r.cache == nil {
		return load[T](ctx, r.storage, key)
	}
	cached, version, ok := r.cache.lookup(key)
	if ok {
		record, _ := cached.(*T) // a key has one type
		return record, nil
	}
	record, err := load[T](ctx, r.storage, key)
	if err != nil || record == nil {
		return nil, err
	}
	r.cache.add(key, record, version)
	return record, nil
}

// load reads one record from the storage; nil means that there is none.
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

// writeTimeout is how long a write may take.
const writeTimeout = 30 * time.Second

// transact is the one way in which records of this mount are written: all that do
// writes, or, where the storage has transactions, nothing. What do reads is what is
// stored. It does not end with the caller's patience: OpenBao's storage would go on
// without us, and what we keep would be old for good.
func (b *backend) transact(ctx context.Context, s logical.Storage, fn func(logical.Storage) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), b.writeTimeout)
	defer cancel()
	var writtenKeys []string
	err := logical.WithTransaction(ctx, s, func(s logical.Storage) error {
		return fn(&trackingStorage{Storage: s, writtenKeys: &writtenKeys})
	})
	if err != nil && ctx.Err() != nil {
		b.cache.markUncertain(writtenKeys...)
		return errors.Join(context.DeadlineExceeded, err)
	}
	b.cache.invalidate(writtenKeys...) // also after an error: who knows how far it came
	return err
}

// trackingStorage is a storage that notes which records were written.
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
