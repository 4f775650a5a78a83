// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// slowStorage delays the begin and the commit of each transaction, and takes a millisecond per
// write.
type slowStorage struct {
	*countingStorage
	beginDelay, commitDelay time.Duration
}

type slowTx struct {
	logical.Transaction
	commitDelay time.Duration
}

func (s *slowStorage) BeginTx(ctx context.Context) (logical.Transaction, error) {
	time.Sleep(s.beginDelay)
	tx, err := s.countingStorage.BeginTx(ctx)
	return &slowTx{tx, s.commitDelay}, err
}

func (tx *slowTx) Put(ctx context.Context, entry *logical.StorageEntry) error {
	time.Sleep(time.Millisecond)
	return tx.Transaction.Put(ctx, entry)
}

func (tx *slowTx) Commit(ctx context.Context) error {
	time.Sleep(tx.commitDelay)
	return tx.Transaction.Commit(ctx)
}

// An import transaction spends maxImportTxDuration on writes, or more if the storage takes longer
// than that to begin and commit. The test uses synctest's fake clock, so the speed of the machine
// does not matter.
func TestImportBatchSizeAdaptsToLatency(t *testing.T) {
	for name, tc := range map[string]struct {
		begin, commit time.Duration
		want          int // expected transactions for 200 hosts with two writes each
	}{
		"fast":            {0, 0, 8},
		"slow to begin":   {200 * time.Millisecond, 0, 2},
		"slow to commit":  {0, 200 * time.Millisecond, 3},
		"very slow":       {time.Minute / 8, time.Minute / 8, 1},
		"a little slower": {30 * time.Millisecond, 30 * time.Millisecond, 7},
	} {
		t.Run(name, func(t *testing.T) {
			s := newCountingStorage(t)
			f := newFleetFixture(t, s)
			synctest.Test(t, func(t *testing.T) {
				f.t = t
				f.storage = &slowStorage{s, tc.begin, tc.commit}
				s.commits = nil
				if got := f.importHosts(false, newInventory(inventoryBatchSize)...); len(got.created) != inventoryBatchSize {
					t.Errorf("created %d hosts, refused: %v", len(got.created), got.refused)
				}
				if len(s.commits) != tc.want {
					t.Errorf("%d transactions, want %d", len(s.commits), tc.want)
				}
			})
		})
	}
}
