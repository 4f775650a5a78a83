// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

// A host may change its list listBurst times in a row, and then once in each listInterval. The limit keeps
// a host from filling Raft's log with lists of 256 KiB.
const (
	listBurst    = 60
	listInterval = 30 * time.Second
)

// packageListRecord is a host's package list. It bypasses the cache, which would have to hold 256 KiB for each
// host. The Keylime record has the list's digest.
type packageListRecord struct {
	Text string `json:"text"`
	// RefilledAt is the time at which the host has its whole burst again.
	RefilledAt time.Time `json:"refilled_at"`
}

// nextPackageList returns the record that replaces stored, which may be nil, or an error if the host
// has changed its list too often.
func nextPackageList(stored *packageListRecord, text string, now time.Time) (*packageListRecord, error) {
	const window = listBurst * listInterval
	var used time.Duration
	if stored != nil {
		used = max(stored.RefilledAt.Sub(now), 0)
	}
	if used > window { // the server's clock was set back, which must not block the host
		used = 0
	}
	if used+listInterval > window {
		return nil, logical.CodedError(http.StatusTooManyRequests, "the host has changed its package list too often: try again in "+listInterval.String())
	}
	return &packageListRecord{Text: text, RefilledAt: now.Add(used + listInterval)}, nil
}

// storePackageList replaces a host's list, and writes nothing if the list is unchanged. The caller must hold the
// host's lock in listLocks, and recordsMu for reading.
func (b *backend) storePackageList(ctx context.Context, s logical.Storage, name, text, storedDigest string) error {
	stored, err := load[packageListRecord](ctx, s, keylimePackagesPrefix+name)
	if err != nil {
		return err
	}
	digest := packagelist.Digest(text)
	if stored != nil && stored.Text == text && storedDigest == digest {
		return nil
	}
	next, err := nextPackageList(stored, text, b.wallClock())
	if err != nil {
		return err
	}
	// A batch of lists could exceed the size of a transaction, so each list has its own.
	return b.transact(ctx, s, func(s logical.Storage) error {
		if err := save(ctx, s, keylimePackagesPrefix+name, next); err != nil {
			return err
		}
		return editKeylimeRecord(ctx, s, name, func(record *keylimestate.Record) { record.ListDigest = digest })
	})
}

// endPrograms must precede the change of the Keylime settings that turns attest_programs off. The caller must store h.
func (h *host) endPrograms(ctx context.Context, s logical.Storage, name string) error {
	h.AttestsPrograms = false
	return deletePackageListAndAnswer(ctx, s, name)
}

// deletePackageList deletes a host's list, and keeps the controller's answer.
func deletePackageList(ctx context.Context, s logical.Storage, name string) error {
	return deleteListAnd(ctx, s, name, func(*keylimestate.Record) {})
}

// deletePackageListAndAnswer deletes all that is stored about a host's packages.
func deletePackageListAndAnswer(ctx context.Context, s logical.Storage, name string) error {
	return deleteListAnd(ctx, s, name, func(record *keylimestate.Record) { record.Programs = nil })
}

func deleteListAnd(ctx context.Context, s logical.Storage, name string, change func(*keylimestate.Record)) error {
	record, err := load[keylimestate.Record](ctx, s, keylimeHostPrefix+name)
	if err != nil || record == nil || !record.WantsPrograms() {
		return err
	}
	record.ListDigest = ""
	change(record)
	if err := save(ctx, s, keylimeHostPrefix+name, record); err != nil {
		return err
	}
	return s.Delete(ctx, keylimePackagesPrefix+name)
}

// notePackageList tells a host whether it has the setting, and which list is stored. The host then needs no
// further request while nothing changes. The login of a host without the setting reads no further record.
func (a *admission) notePackageList(ctx context.Context, rd recordReader) error {
	if !a.hostRecord.AttestsPrograms {
		return nil
	}
	record, err := get[keylimestate.Record](ctx, rd, keylimeHostPrefix+a.hostName)
	if err == nil && record != nil && record.WantsPrograms() {
		a.packageList = cmp.Or(record.ListDigest, keylimestate.NoList)
	}
	return err
}
