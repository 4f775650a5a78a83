// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// The registrar has no bulk request, so each poll reads only some of its registrations.
const (
	maxNewLookups = 256 // per-poll limit for reading new or not yet activated registrations
	maxRechecks   = 16  // per-poll limit for rereading cached registrations, oldest first
)

// registrationCache caches the registrar's records between polls. The controller rereads a
// registration before it adds an agent. It also rereads it before it requests a quarantine, unless
// the agent's marker already proves the binding.
type registrationCache struct {
	mu          sync.Mutex
	entries     map[string]cachedRegistration // keyed by agent UUID
	lookupCount int                           // total number of lookups; serves as a logical clock for readAt
}

type cachedRegistration struct {
	tpmIdentity
	active     bool
	unreadable bool // the last lookup failed, so the other fields are from an earlier one, if any
	seeded     bool // taken from a binding in OpenBao, and not read from the registrar yet
	readAt     int  // value of lookupCount at the last lookup; 0 if never read

	mtlsSince time.Time // when a lookup first found an mTLS certificate; zero if there is none now
}

func (r cachedRegistration) isPopulated() bool { return r.seeded || r.readAt > 0 }

// refresh updates the cache from the registrar's list, and reports whether the cache has data for
// every registration. It initializes new entries from the given bindings, so that a restarted
// controller need not read all registrations at once.
func (r *registrationCache) refresh(ctx context.Context, log *slog.Logger, k *keylimeClient, bindings map[string]keylimestate.Binding) (complete bool, err error) {
	uuids, err := k.registeredUUIDs(ctx)
	if err != nil {
		return false, err
	}
	forEach(log, r.selectDueUUIDs(uuids, bindings), func(uuid string) {
		if _, err := r.read(ctx, k, uuid); err != nil && !errors.Is(err, errNotRegistered) {
			log.Debug("cannot read a registration", "agent", uuid, "error", err)
			r.markUnreadable(uuid)
		}
	})
	if err := ctx.Err(); err != nil {
		return false, err
	}
	return !slices.ContainsFunc(uuids, func(uuid string) bool { return !r.entries[uuid].isPopulated() }), nil
}

// selectDueUUIDs drops the entries of deleted registrations, and returns the UUIDs to read in this poll.
func (r *registrationCache) selectDueUUIDs(uuids []string, bindings map[string]keylimestate.Binding) []string {
	entries := make(map[string]cachedRegistration, len(uuids))
	var active, inactive []string
	for _, uuid := range uuids {
		entry := r.entries[uuid]
		if binding, bound := bindings[uuid]; bound && !entry.isPopulated() {
			entry = cachedRegistration{tpm: binding.TPMID, ak: binding.AK, active: true, seeded: true}
		}
		entries[uuid] = entry
		if entry.active {
			active = append(active, uuid)
		} else {
			inactive = append(inactive, uuid)
		}
	}
	r.entries = entries
	oldest := func(uuids []string, limit int) []string {
		slices.SortFunc(uuids, func(a, b string) int { return cmp.Compare(entries[a].readAt, entries[b].readAt) })
		return uuids[:min(len(uuids), limit)]
	}
	return slices.Concat(oldest(inactive, maxNewLookups), oldest(active, maxRechecks))
}

// read fetches a registration from the registrar and caches its identity.
func (r *registrationCache) read(ctx context.Context, k *keylimeClient, uuid string) (*registration, error) {
	fresh, err := k.registration(ctx, uuid)
	if err != nil && !errors.Is(err, errNotRegistered) {
		return nil, err
	}
	var entry cachedRegistration
	if err == nil {
		entry = cachedRegistration{tpmIdentity: fresh.identity(), active: true}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lookupCount++
	entry.readAt = r.lookupCount
	if entry.active && !entry.noMTLS {
		entry.mtlsSince = cmp.Or(r.entries[uuid].mtlsSince, time.Now())
	}
	r.entries[uuid] = entry
	return fresh, err
}

func (r *registrationCache) markUnreadable(uuid string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lookupCount++
	entry := r.entries[uuid]
	entry.readAt = r.lookupCount
	entry.unreadable = true
	r.entries[uuid] = entry
}

// get returns the cached entry of an activated registration.
func (r *registrationCache) get(uuid string) (cachedRegistration, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	entry := r.entries[uuid]
	return entry, entry.active
}

func (r *registrationCache) forget(uuid string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.entries, uuid)
}

// byTPM returns the sorted UUIDs of the activated registrations, keyed by TPM ID. A registration
// that could never be read has the empty ID, and so counts as an unknown machine.
func (r *registrationCache) byTPM() map[attest.TPMID][]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	uuids := map[attest.TPMID][]string{}
	for _, uuid := range slices.Sorted(maps.Keys(r.entries)) {
		if entry := r.entries[uuid]; entry.active || entry.unreadable {
			uuids[entry.tpm] = append(uuids[entry.tpm], uuid)
		}
	}
	return uuids
}
