// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest/bootpolicy"
)

// tidyInterval is the interval at which the active node tidies automatically.
const tidyInterval = time.Hour

// periodicFunc flushes the last-seen table, and removes stale records once per tidyInterval.
// OpenBao calls it every minute on every node. It does nothing on a standby.
func (b *backend) periodicFunc(ctx context.Context, req *logical.Request) error {
	if b.isStandby() {
		return nil
	}
	if err := b.lastSeen.migrateLegacy(ctx, req.Storage); err != nil {
		return err
	}
	if err := b.lastSeen.flush(ctx, req.Storage); err != nil {
		return err
	}
	if now := b.wallClock(); now.Sub(b.lastTidy) >= tidyInterval {
		b.lastTidy = now
		_, err := b.tidyAll(ctx, req.Storage)
		return err
	}
	return nil
}

func (b *backend) pathTidy() *framework.Path {
	counts := map[string]*framework.FieldSchema{}
	for name, description := range map[string]string{
		"tickets": "expired or old tickets", "pending": "TPMs that had waited a week for approval",
		"approvals":        "approvals that expired before the TPM logged in",
		"baseline_entries": "expired baseline entries", "verdicts": "verdicts of deleted hosts",
	} {
		counts[name] = &framework.FieldSchema{Type: framework.TypeInt, Description: "Number of removed " + description + "."}
	}
	return &framework.Path{
		Pattern:      "tidy",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationVerb: "tidy"},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: &framework.PathOperation{
				Callback: b.handleTidy, Summary: "Remove expired records.", Responses: okResponses(counts),
				ForwardPerformanceStandby: true, ForwardPerformanceSecondary: true,
			},
		},
		HelpSynopsis:    tidySynopsis,
		HelpDescription: tidyDescription,
	}
}

func (b *backend) handleTidy(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	removed, err := b.tidyAll(ctx, req.Storage)
	if err != nil {
		return nil, err
	}
	return &logical.Response{Data: removed}, nil
}

// tidyAll removes stale records and returns their counts by kind. It scans without holding a lock,
// and then deletes in batches, checking each record again under the lock.
func (b *backend) tidyAll(ctx context.Context, s logical.Storage) (map[string]any, error) {
	now := b.wallClock()
	removed := map[string]any{}
	for name, tidy := range map[string]func() (int, error){
		"tickets": func() (int, error) {
			return removeStale(ctx, b, s, ticketPrefix, func(s logical.Storage, t *ticket) (bool, error) { return t.isStale(ctx, s, now) })
		},
		"pending": func() (int, error) {
			return removeStale(ctx, b, s, pendingPrefix, func(_ logical.Storage, p *pendingTPM) (bool, error) {
				return now.Sub(p.FirstSeen) > maxPendingAge, nil
			})
		},
		"approvals":        func() (int, error) { return b.tidyApprovals(ctx, s, now) },
		"baseline_entries": func() (int, error) { return b.tidyBaselines(ctx, s, now) },
		"verdicts":         func() (int, error) { return b.tidyVerdicts(ctx, s) },
	} {
		n, err := tidy()
		if err != nil {
			return nil, err
		}
		removed[name] = n
	}
	return removed, nil
}

// removeStale deletes the records under prefix for which isStale returns true, and returns their
// number.
func removeStale[T any](
	ctx context.Context, b *backend, s logical.Storage, prefix string, isStale func(logical.Storage, *T) (bool, error),
) (int, error) {
	names, err := s.ListPage(ctx, prefix, "", -1)
	if err != nil {
		return 0, err
	}
	isKeyStale := func(s logical.Storage, key string) (bool, error) {
		record, err := load[T](ctx, s, key)
		if err != nil || record == nil {
			return false, err
		}
		return isStale(s, record)
	}
	var keys []string
	for _, name := range names {
		stale, err := isKeyStale(s, prefix+name)
		if err != nil {
			return 0, err
		}
		if stale {
			keys = append(keys, prefix+name)
		}
	}
	return b.removeIfStale(ctx, s, keys, isKeyStale)
}

// removeIfStale checks the given storage keys again, and deletes those that are still stale. It
// deletes at most inventoryBatchSize keys per transaction.
func (b *backend) removeIfStale(
	ctx context.Context, s logical.Storage, keys []string, isStale func(logical.Storage, string) (bool, error),
) (removed int, err error) {
	for batch := range slices.Chunk(keys, inventoryBatchSize) {
		n, err := b.removeBatch(ctx, s, batch, isStale)
		if err != nil {
			return removed, err
		}
		removed += n
	}
	return removed, nil
}

func (b *backend) removeBatch(
	ctx context.Context, s logical.Storage, keys []string, isStale func(logical.Storage, string) (bool, error),
) (removed int, err error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	err = b.transact(ctx, s, func(s logical.Storage) error {
		for _, key := range keys {
			stale, err := isStale(s, key)
			if err != nil {
				return err
			}
			if !stale {
				continue
			}
			if err := s.Delete(ctx, key); err != nil {
				return err
			}
			removed++
		}
		return nil
	})
	return removed, err
}

func (b *backend) tidyBaselines(ctx context.Context, s logical.Storage, now time.Time) (removed int, err error) {
	names, err := s.ListPage(ctx, baselinePrefix, "", -1)
	if err != nil {
		return 0, err
	}
	for _, name := range names {
		bl, err := load[baseline](ctx, s, baselinePrefix+name)
		if err != nil {
			return removed, err
		}
		if bl == nil || bl.removeExpired(now) == 0 {
			continue
		}
		n, err := b.tidyBaseline(ctx, s, baselinePrefix+name, now)
		if err != nil {
			return removed, err
		}
		removed += n
	}
	return removed, nil
}

func (b *backend) tidyBaseline(ctx context.Context, s logical.Storage, key string, now time.Time) (removed int, err error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	err = b.transact(ctx, s, func(s logical.Storage) error {
		bl, err := load[baseline](ctx, s, key)
		if err != nil || bl == nil {
			return err
		}
		removed = bl.removeExpired(now)
		if removed == 0 {
			return nil
		}
		return save(ctx, s, key, bl)
	})
	return removed, err
}

// removeExpired removes the expired entries and returns their number.
func (bl *baseline) removeExpired(now time.Time) int {
	before := len(bl.Entries)
	bl.Entries = slices.DeleteFunc(bl.Entries, func(e bootpolicy.Entry) bool { return !e.Expires.IsZero() && !now.Before(e.Expires) })
	return before - len(bl.Entries)
}

func (b *backend) tidyVerdicts(ctx context.Context, s logical.Storage) (int, error) {
	hosts, err := s.ListPage(ctx, verdictPrefix, "", -1)
	if err != nil {
		return 0, err
	}
	isOrphaned := func(s logical.Storage, key string) (bool, error) {
		name, _, _ := strings.Cut(strings.TrimPrefix(key, verdictPrefix), "/")
		h, err := load[host](ctx, s, hostPrefix+name)
		return h == nil, err
	}
	var keys []string
	for _, name := range hosts {
		orphaned, err := isOrphaned(s, verdictPrefix+name)
		if err != nil {
			return 0, err
		}
		if !orphaned {
			continue
		}
		roles, err := s.ListPage(ctx, verdictPrefix+name, "", -1)
		if err != nil {
			return 0, err
		}
		for _, role := range roles {
			keys = append(keys, verdictPrefix+name+role)
		}
	}
	return b.removeIfStale(ctx, s, keys, isOrphaned)
}

const (
	tidySynopsis    = "Remove expired records."
	tidyDescription = `
Besides expired records, tidying removes used tickets after 30 days, unless their host still
exists with the same TPM.

The active node tidies once an hour.
`
)
