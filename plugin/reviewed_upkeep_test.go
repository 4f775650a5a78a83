// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// A redeemed ticket is kept for a month, and beyond that as long as its host has the TPM that
// redeemed it. That host may present the ticket again, while any other TPM raises an alarm.
func TestSpentTicketRetention(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		now := time.Now()
		f.backend.wallClock = func() time.Time { return now }
		tpm, deleted, ticket, unspent := f.newTPM(), f.newTPM(), f.issueAnyTPMTicket("spire"), f.issueAnyTPMTicket("third")
		other := f.issueAnyTPMTicket("auth")
		f.mustLogin(tpm, loginWithTicket(ticket))
		f.mustLogin(deleted, loginWithTicket(other))
		f.mustRequest(logical.DeleteOperation, "host/auth", nil)
		wantTidied := func(want int) {
			t.Helper()
			if n := f.mustRequest(logical.UpdateOperation, "tidy", nil).Data["tickets"]; n != want {
				t.Errorf("%v tickets removed, want %d", n, want)
			}
		}
		now = now.Add(25 * time.Hour)
		wantTidied(1)
		f.wantLoginRejected(f.newTPM(), loginWithTicket(unspent), attest.RuleTicket)
		if n := f.alarmCount(attest.RuleTicket); n != 0 {
			t.Errorf("%d alarms", n)
		}
		now = now.Add(spentTicketRetention)
		wantTidied(1)
		f.mustLogin(tpm, loginWithTicket(ticket))
		f.wantRule(f.tryLogin(f.newTPM(), loginWithTicket(ticket)), attest.RuleTicket)
		if n := f.alarmCount(attest.RuleTicket); n != 1 {
			t.Errorf("%d alarms", n)
		}
		f.write("host/spire/replace", map[string]any{"tpm_ids": sequentialTPMID(1)})
		wantTidied(1)
	})
}

// lockCheckingStorage fails the test if a key under prefix is read while recordsMu is locked for
// writing, which blocks logins.
type lockCheckingStorage struct {
	logical.Storage
	t       *testing.T
	backend *backend
	prefix  string
	reads   int
}

func (u *lockCheckingStorage) Get(ctx context.Context, key string) (*logical.StorageEntry, error) {
	if strings.HasPrefix(key, u.prefix) {
		u.reads++
		if !u.backend.recordsMu.TryRLock() {
			u.t.Errorf("%s is read while logins wait", key)
		} else {
			u.backend.recordsMu.RUnlock()
		}
	}
	return u.Storage.Get(ctx, key)
}

// Tidy's scan for stale records and the validation of an inventory must not block logins.
func TestLoginsDoNotWaitForScans(t *testing.T) {
	f := newTxFleetFixture(t)
	lines := newInventory(3)
	f.importHosts(false, lines...)
	for _, l := range lines {
		must.OK(t, save(t.Context(), f.storage, verdictPrefix+l["name"].(string)+"/boot", verdictRecord{}))
	}
	s := &lockCheckingStorage{Storage: f.storage, t: t, backend: f.backend, prefix: hostPrefix}
	for path, data := range map[string]map[string]any{
		"tidy":      nil,
		"inventory": {"hosts": inventoryJSON(t, lines), "dry_run": true},
	} {
		s.reads = 0
		_, err := f.backend.HandleRequest(t.Context(), &logical.Request{Operation: logical.UpdateOperation, Path: path, Data: data, Storage: s})
		must.OK(t, err)
		if s.reads == 0 {
			t.Errorf("%s read nothing", path)
		}
	}
}

// Records that change between planning and writing must be validated again.
func TestInventoryRevalidatesBeforeWriting(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		f.importHosts(false, inventoryLine{"name": "spire", "tpm_ids": sequentialTPMID(1), "roles": "allow-list"})
		makePlan := func(lines ...map[string]any) *importPlan {
			plan := newImportPlan()
			for i, line := range lines {
				must.OK(t, f.backend.planEntry(t.Context(), f.storage, plan, inventoryEntry{i + 1, line}))
			}
			return plan
		}
		// A host that is quarantined after planning stays quarantined.
		plan := makePlan(map[string]any{"name": "spire", "roles": "pending"})
		f.write("host/spire/quarantine", nil)
		must.OK(t, f.backend.applyPlan(t.Context(), f.storage, plan, time.Now().Add(time.Hour)))
		if h := f.read("host/spire"); h["state"] != "quarantined" || h["roles"].([]string)[0] != "pending" {
			t.Errorf("host is %v", h)
		}
		// If another host has taken a TPM ID after planning, the import stops there. The entries
		// before it are written.
		plan = makePlan(map[string]any{"name": "one", "tpm_ids": sequentialTPMID(2)}, map[string]any{"name": "two", "tpm_ids": sequentialTPMID(3)})
		f.write("host/thief", map[string]any{"tpm_ids": sequentialTPMID(3)})
		must.OK(t, f.backend.applyPlan(t.Context(), f.storage, plan, time.Now().Add(time.Hour)))
		resp := plan.errorIfIncomplete(plan.response(false), false)
		if err := resp.Error(); err == nil || !strings.Contains(err.Error(), "wrote 1 of 2 hosts. two: ") || !strings.Contains(err.Error(), "thief") {
			t.Errorf("the operator hears %v", err)
		}
		if created := resp.Data["data"].(map[string]any)["created"].([]string); !slices.Equal(created, []string{"one"}) {
			t.Errorf("created: %v", created)
		}
		f.read("host/one")
	})
}

// An import that runs out of time reports how many hosts it wrote, and repeating it writes the
// rest.
func TestInventoryTimeoutReportsProgress(t *testing.T) {
	f := newTxFleetFixture(t)
	lines := newInventory(inventoryBatchSize + 50)
	expiredCtx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	<-expiredCtx.Done()
	if !time.Now().After(importDeadline(expiredCtx)) {
		t.Error("an import goes on after its request has ended")
	}
	plan := newImportPlan()
	for i, l := range lines {
		must.OK(t, f.backend.planEntry(t.Context(), f.storage, plan, inventoryEntry{i + 1, map[string]any(l)}))
	}
	all := plan.changes
	plan.changes = all[:7]
	must.OK(t, f.backend.applyPlan(t.Context(), f.storage, plan, time.Now().Add(time.Hour)))
	plan.changes = all
	must.OK(t, f.backend.applyPlan(t.Context(), f.storage, plan, time.Now()))
	err := plan.errorIfIncomplete(plan.response(false), false).Error()
	if err == nil || !strings.Contains(err.Error(), "wrote 7 of 250 hosts; the request ran out of time") {
		t.Errorf("the operator hears %v", err)
	}
	if got := f.importHosts(false, lines...); len(got.created)+len(got.unchanged) != len(lines) || len(got.unchanged) == 0 {
		t.Errorf("again: %d created, %d unchanged", len(got.created), len(got.unchanged))
	}
}

// An import that fails midway reports how many hosts it wrote, and repeating it writes the rest.
func TestInventoryStorageFailureReportsProgress(t *testing.T) {
	s := newCountingStorage(t)
	f := newFleetFixture(t, &limitedTxStorage{countingStorage: s})
	l := f.storage.(*limitedTxStorage)
	lines := newInventory(inventoryBatchSize + 50)
	l.remaining, l.enabled = 1, true
	_, err := f.request(logical.UpdateOperation, "inventory", map[string]any{"hosts": inventoryJSON(t, lines)})
	written := len(f.mustRequest(logical.ListOperation, "host/", nil).Data["keys"].([]string))
	if want := fmt.Sprintf("wrote %d of 250 hosts, the last one is host-%05d", written, written-1); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("the operator hears %v, want %s", err, want)
	}
	l.enabled = false
	if got := f.importHosts(false, lines...); len(got.created) != len(lines)-written || len(got.unchanged) != written {
		t.Errorf("again: %d created, %d unchanged", len(got.created), len(got.unchanged))
	}
}

// limitedTxStorage, when enabled, fails all transactions after the given number.
type limitedTxStorage struct {
	*countingStorage
	remaining int
	enabled   bool
}

func (l *limitedTxStorage) BeginTx(ctx context.Context) (logical.Transaction, error) {
	if l.enabled {
		if l.remaining == 0 {
			return nil, errors.New("disk full")
		}
		l.remaining--
	}
	return l.countingStorage.BeginTx(ctx)
}

// Every list path must document the query parameters after and limit. The response schema of a role
// must not include name, which the response lacks.
func TestListPathsDocumentPagination(t *testing.T) {
	f := newTxFleetFixture(t)
	doc := f.mustRequest(logical.HelpOperation, "", nil).Data["openapi"].(*framework.OASDocument)
	lists := 0
	for path, item := range doc.Paths {
		if item.Get == nil || !strings.Contains(item.Get.OperationID, "-list") {
			continue
		}
		query := map[string]bool{}
		for _, p := range item.Parameters {
			query[p.Name] = p.In == "query"
		}
		if !query["after"] || !query["limit"] {
			t.Errorf("%s has the parameters %v", path, query)
		}
		lists++
	}
	if lists < 6 {
		t.Errorf("%d lists", lists)
	}
	if roleResponseFields()["name"] != nil {
		t.Error("the answer about a role names the role")
	}
}
