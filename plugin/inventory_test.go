// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"
	"github.com/openbao/openbao/sdk/v2/physical/inmem"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// largeFleetSize is the number of hosts that one mount must be able to handle.
const largeFleetSize = 10_000

// fakeTPMID returns a well-formed, pseudorandom TPM ID that belongs to no TPM.
func fakeTPMID(n int) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "TPM %d", n))
	return "sha256-" + hex.EncodeToString(sum[:])
}

// inventoryHost is one host entry of an inventory.
type inventoryHost map[string]any

// newInventory returns an inventory of n hosts.
func newInventory(n int) []inventoryHost {
	lines := make([]inventoryHost, n)
	for i := range lines {
		lines[i] = inventoryHost{"name": fmt.Sprintf("host-%05d", i), "tpm_ids": []string{fakeTPMID(i)}, "roles": []string{"allow-list"}}
	}
	return lines
}

func inventoryJSON(t testing.TB, lines []inventoryHost) string {
	t.Helper()
	b, err := json.Marshal(lines)
	must.OK(t, err)
	return string(b)
}

// importResult is the decoded response to an import.
type importResult struct {
	created, changed, unchanged []string
	refused                     map[string]any
}

func (i importResult) equals(created, changed, unchanged string) bool {
	return strings.Join(i.created, ",") == created && strings.Join(i.changed, ",") == changed &&
		strings.Join(i.unchanged, ",") == unchanged && len(i.refused) == 0
}

func (f *fleetFixture) importHosts(dryRun bool, lines ...inventoryHost) importResult {
	f.t.Helper()
	got, _ := f.importRaw(dryRun, inventoryJSON(f.t, lines))
	return got
}

// importRaw imports hosts as given. It returns the result and the text of the error response, if
// any.
func (f *fleetFixture) importRaw(dryRun bool, hosts any) (got importResult, msg string) {
	f.t.Helper()
	resp, err := f.request(logical.UpdateOperation, "inventory", map[string]any{"hosts": hosts, "dry_run": dryRun})
	must.OK(f.t, err)
	data := resp.Data
	if resp.IsError() {
		msg = resp.Error().Error()
		data, _ = data["data"].(map[string]any)
		if data == nil {
			return got, msg
		}
	}
	if data["dry_run"] != dryRun {
		f.t.Errorf("dry_run is %v", data["dry_run"])
	}
	got = importResult{
		created: data["created"].([]string), changed: data["changed"].([]string),
		unchanged: data["unchanged"].([]string), refused: data["refused"].(map[string]any),
	}
	if !dryRun && (len(got.refused) > 0) != (msg != "") {
		f.t.Errorf("refused %v, got error %q", got.refused, msg)
	}
	return got, msg
}

func TestInventoryImport(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm, other := f.newTPM(), f.newTPM()
		sum, _ := f.certificateHashes(other.EKCertificate)
		f.write("host/old", map[string]any{"tpm_ids": fakeTPMID(1), "roles": "allow-list"})
		lines := []inventoryHost{
			{"name": "spire", "tpm_ids": []string{tpmIDOf(t, tpm)}, "roles": []string{"Allow-List"}},
			{"name": "auth", "ek_certificate_sha256": sum, "roles": "allow-list,pending"},
			{"name": "old", "roles": []string{"pending"}},
		}
		before := f.snapshot()
		if got := f.importHosts(true, lines...); !got.equals("spire,auth", "old", "") {
			t.Errorf("dry run: %v", got)
		}
		f.wantStorageUnchanged(before)
		if got := f.importHosts(false, lines...); !got.equals("spire,auth", "old", "") {
			t.Errorf("import: %v", got)
		}
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.mustLogin(other, loginAs(methodPending))
		if h := f.read("host/old"); h["tpm_ids"].([]attest.TPMID)[0] != attest.TPMID(fakeTPMID(1)) || h["roles"].([]string)[0] != "pending" {
			t.Errorf("host is %v", h)
		}

		// Importing the same inventory again changes nothing, even though the hosts have logged in
		// since.
		before = f.snapshot()
		if got := f.importHosts(false, lines...); !got.equals("", "", "spire,auth,old") {
			t.Errorf("again: %v", got)
		}
		f.wantStorageUnchanged(before)
	})
}

// Each error is reported with its line number or host name, and a single error prevents all
// changes.
func TestInvalidInventoryChangesNothing(t *testing.T) {
	f := newTxFleetFixture(t)
	f.write("host/taken", map[string]any{"tpm_ids": fakeTPMID(1)})
	f.write("host/gone", map[string]any{"tpm_ids": fakeTPMID(2)})
	f.mustRequest(logical.DeleteOperation, "host/gone", nil)
	good := inventoryHost{"name": "good", "tpm_ids": []string{fakeTPMID(3)}}
	sum := strings.TrimPrefix(fakeTPMID(5), "sha256-")
	before := f.snapshot()
	for name, tc := range map[string]struct {
		lines               []inventoryHost
		wantKey, wantReason string
	}{
		"null":                    {[]inventoryHost{nil, good}, "line 1", "object"},
		"no name":                 {[]inventoryHost{good, {"tpm_ids": fakeTPMID(4)}}, "line 2", "name"},
		"bad name":                {[]inventoryHost{{"name": "a.b", "tpm_ids": fakeTPMID(4)}}, "line 1", "name"},
		"unknown field":           {[]inventoryHost{{"name": "new", "tpm_id": fakeTPMID(4)}}, "line 1", "tpm_id"},
		"wrong type":              {[]inventoryHost{{"name": "new", "allow_uncertified_ek": "perhaps"}}, "line 1", "allow_uncertified_ek"},
		"no key":                  {[]inventoryHost{good, {"name": "new"}}, "new", "missing endorsement key"},
		"bad TPM ID":              {[]inventoryHost{{"name": "new", "tpm_ids": "sha256-0"}}, "new", "tpm_ids"},
		"taken TPM ID":            {[]inventoryHost{good, {"name": "new", "tpm_ids": fakeTPMID(1)}}, "new", "taken"},
		"TPM ID with a tombstone": {[]inventoryHost{good, {"name": "new", "tpm_ids": fakeTPMID(2)}}, "new", "tombstone"},
		"TPM ID twice":            {[]inventoryHost{good, {"name": "new", "tpm_ids": fakeTPMID(3)}}, "new", "twice"},
		"name twice":              {[]inventoryHost{good, {"name": "good", "tpm_ids": fakeTPMID(4)}}, "good", "twice"},
		"certificate twice": {[]inventoryHost{
			{"name": "new", "ek_certificate_sha256": sum}, {"name": "newer", "ek_certificate_sha256": strings.ToUpper(sum)},
		}, "newer", "twice"},
	} {
		t.Run(name, func(t *testing.T) {
			f.t = t
			got, errText := f.importRaw(false, inventoryJSON(t, tc.lines))
			if reason, _ := got.refused[tc.wantKey].(string); len(got.refused) != 1 || !strings.Contains(reason, tc.wantReason) {
				t.Errorf("refused: %v", got.refused)
			}
			if !strings.Contains(errText, "nothing was changed. "+tc.wantKey+": ") || len(got.created) != 0 {
				t.Errorf("got error %q, created: %v", errText, got.created)
			}
			f.wantStorageUnchanged(before)
		})
	}
	f.t = t
	singleHostInventory := inventoryJSON(t, []inventoryHost{good})
	for _, hosts := range []string{"", "spire", "{}", singleHostInventory + "x", singleHostInventory + singleHostInventory, singleHostInventory[1 : len(singleHostInventory)-1]} {
		f.wantUserError(logical.UpdateOperation, "inventory", map[string]any{"hosts": hosts})
	}
	for _, hosts := range []any{`["spire"]`, `[[]]`, `[1]`, []any{"spire", "auth"}, []any{1}, []any{[]any{}}} {
		if got, _ := f.importRaw(false, hosts); got.refused["line 1"] != "is not an object" {
			t.Errorf("%v: refused %v", hosts, got.refused)
		}
	}
	f.wantStorageUnchanged(before)
}

// A short inventory can be passed as an array instead of a string.
func TestInventoryAcceptsJSONArray(t *testing.T) {
	f := newTxFleetFixture(t)
	lines := newInventory(3)
	resp := f.write("inventory", requestData(t, map[string]any{"hosts": lines[:1]}))
	if created := resp.Data["created"].([]string); !slices.Equal(created, []string{"host-00000"}) {
		t.Errorf("created: %v", created)
	}
	resp = f.write("inventory", requestData(t, map[string]any{"hosts": lines}))
	if created := resp.Data["created"].([]string); !slices.Equal(created, []string{"host-00001", "host-00002"}) {
		t.Errorf("created: %v", created)
	}
	before := f.snapshot()
	if got := f.importHosts(false, lines...); !got.equals("", "", "host-00000,host-00001,host-00002") {
		t.Errorf("as text: %v", got)
	}
	f.wantStorageUnchanged(before)
}

func TestInventoryReportsAllErrors(t *testing.T) {
	f := newTxFleetFixture(t)
	lines := newInventory(50)
	for _, l := range lines {
		l["tpm_ids"] = "nonsense"
	}
	if got := f.importHosts(false, lines...); len(got.refused) != len(lines) {
		t.Errorf("%d of %d errors reported", len(got.refused), len(lines))
	}
}

// countingStorage is a transactional storage that records the number and size of each transaction's
// writes.
type countingStorage struct {
	logical.TransactionalStorage
	commits []txStats
}

type txStats struct{ writes, bytes int }

type countingTx struct {
	logical.Transaction
	commits *[]txStats
	current txStats
}

func newCountingStorage(t testing.TB) *countingStorage {
	t.Helper()
	backing, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	return &countingStorage{TransactionalStorage: logical.NewLogicalStorage(backing).(logical.TransactionalStorage)}
}

func (c *countingStorage) BeginTx(ctx context.Context) (logical.Transaction, error) {
	tx, err := c.TransactionalStorage.BeginTx(ctx)
	return &countingTx{Transaction: tx, commits: &c.commits}, err
}

func (c *countingStorage) Put(ctx context.Context, entry *logical.StorageEntry) error {
	c.commits = append(c.commits, txStats{1, len(entry.Value)})
	return c.TransactionalStorage.Put(ctx, entry)
}

func (c *countingTx) Put(ctx context.Context, entry *logical.StorageEntry) error {
	c.current.writes++
	c.current.bytes += len(entry.Key) + len(entry.Value)
	return c.Transaction.Put(ctx, entry)
}

func (c *countingTx) Delete(ctx context.Context, key string) error {
	c.current.writes++
	c.current.bytes += len(key)
	return c.Transaction.Delete(ctx, key)
}

func (c *countingTx) Commit(ctx context.Context) error {
	err := c.Transaction.Commit(ctx)
	if err == nil && c.current.writes > 0 {
		*c.commits = append(*c.commits, c.current)
	}
	return err
}

// Limits for one transaction on OpenBao's Raft storage. The number of writes is our own
// conservative choice. The size follows from the default max_entry_size of one megabyte.
const (
	maxTransactionWrites = 500
	maxTransactionBytes  = 512 << 10
)

func wantTransactionsBounded(t *testing.T, commits []txStats) {
	t.Helper()
	for _, c := range commits {
		if c.writes > maxTransactionWrites || c.bytes > maxTransactionBytes {
			t.Errorf("a transaction of %d writes and %d bytes", c.writes, c.bytes)
		}
	}
}

// A large inventory must fit into one request and be written in bounded transactions. Importing it
// again must write nothing.
func TestLargeInventoryUsesBoundedTransactions(t *testing.T) {
	testLargeInventory(t, 5*inventoryBatchSize)
}

func testLargeInventory(t *testing.T, hosts int) {
	t.Parallel()
	s := newCountingStorage(t)
	f := newFleetFixture(t, s)
	lines := newInventory(hosts)
	message, err := json.Marshal(map[string]any{"hosts": inventoryJSON(t, lines)})
	must.OK(t, err)
	if len(message) > 3<<20 {
		t.Errorf("%d hosts are a request of %d bytes", hosts, len(message))
	}
	s.commits = nil
	if got := f.importHosts(false, lines...); len(got.created) != hosts || len(got.refused) != 0 {
		t.Fatalf("%d created, refused: %v", len(got.created), got.refused)
	}
	wantTransactionsBounded(t, s.commits)
	t.Logf("%d hosts: %d bytes of request, %d transactions", hosts, len(message), len(s.commits))
	s.commits = nil
	if got := f.importHosts(false, lines...); len(got.unchanged) != hosts || len(s.commits) != 0 {
		t.Errorf("again: %d unchanged, %d transactions", len(got.unchanged), len(s.commits))
	}

	// An error in the last entry prevents all other changes.
	for _, l := range lines {
		l["roles"] = "pending"
	}
	lines[hosts-1]["tpm_ids"] = "nonsense"
	if got := f.importHosts(false, lines...); len(got.refused) != 1 || len(s.commits) != 0 {
		t.Errorf("refused: %v, %d transactions", got.refused, len(s.commits))
	}
	f.mustLogin(f.newEnrolledTPM("one-more"), loginAs(methodAllowList))
}

// Every page of the host lists is bounded, and together the pages contain all hosts.
func TestHostListPagination(t *testing.T) {
	t.Parallel()
	f := newTxFleetFixture(t)
	const hosts = 2500
	f.importHosts(false, newInventory(hosts)...)
	for _, tc := range []struct{ limit, want int }{{0, maxDetailedPageSize}, {-1, maxDetailedPageSize}, {5000, maxDetailedPageSize}, {700, 700}, {1, 1}} {
		resp := f.mustRequest(logical.ListOperation, "hosts/detailed", map[string]any{"limit": tc.limit})
		if keys := resp.Data["keys"].([]string); len(keys) != tc.want || len(resp.Data["key_info"].(map[string]any)) != tc.want {
			t.Errorf("limit %d lists %d", tc.limit, len(keys))
		}
		if want := fmt.Sprintf("after=host-%05d", tc.want-1); len(resp.Warnings) != 1 || !strings.Contains(resp.Warnings[0], want) {
			t.Errorf("limit %d: warnings %q, want %s", tc.limit, resp.Warnings, want)
		}
	}
	for path, limit := range map[string]int{"hosts/detailed/": 0, "host/": 900} {
		all := map[string]bool{}
		pages, after := 0, ""
		for {
			resp := f.mustRequest(logical.ListOperation, path, map[string]any{"after": after, "limit": limit})
			keys, _ := resp.Data["keys"].([]string)
			if len(keys) < 700 && len(resp.Warnings) != 0 {
				t.Errorf("the last page says %q", resp.Warnings)
			}
			if len(keys) == 0 {
				break
			}
			if !slices.IsSorted(keys) || keys[0] <= after {
				t.Errorf("page after %q begins with %q", after, keys[0])
			}
			for _, key := range keys {
				all[key] = true
			}
			pages++
			after = keys[len(keys)-1]
		}
		if len(all) != hosts || pages != 3 {
			t.Errorf("%s: %d hosts on %d pages", path, len(all), pages)
		}
	}
	info := f.mustRequest(logical.ListOperation, "hosts/detailed", map[string]any{"limit": 1}).Data["key_info"].(map[string]any)["host-00000"]
	if read := f.read("host/host-00000"); fmt.Sprint(info) != fmt.Sprint(read) || len(slices.Collect(maps.Keys(read))) < 10 {
		t.Errorf("list says %v, read says %v", info, read)
	}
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

func (s *lockCheckingStorage) Get(ctx context.Context, key string) (*logical.StorageEntry, error) {
	if strings.HasPrefix(key, s.prefix) {
		s.reads++
		if !s.backend.recordsMu.TryRLock() {
			s.t.Errorf("%s is read while logins wait", key)
		} else {
			s.backend.recordsMu.RUnlock()
		}
	}
	return s.Storage.Get(ctx, key)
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
		f.importHosts(false, inventoryHost{"name": "spire", "tpm_ids": sequentialTPMID(1), "roles": "allow-list"})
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
		// If another host has taken one of the TPM IDs since planning, the import writes the
		// earlier entries and stops at the conflicting entry.
		plan = makePlan(map[string]any{"name": "one", "tpm_ids": sequentialTPMID(2)}, map[string]any{"name": "two", "tpm_ids": sequentialTPMID(3)})
		f.write("host/thief", map[string]any{"tpm_ids": sequentialTPMID(3)})
		must.OK(t, f.backend.applyPlan(t.Context(), f.storage, plan, time.Now().Add(time.Hour)))
		resp := plan.errorIfIncomplete(plan.response(false), false)
		if err := resp.Error(); err == nil || !strings.Contains(err.Error(), "wrote 1 of 2 hosts. two: ") || !strings.Contains(err.Error(), "thief") {
			t.Errorf("got error %v", err)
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
		t.Errorf("got error %v", err)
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
	l.remaining = 1
	l.enabled = true
	_, err := f.request(logical.UpdateOperation, "inventory", map[string]any{"hosts": inventoryJSON(t, lines)})
	written := len(f.mustRequest(logical.ListOperation, "host/", nil).Data["keys"].([]string))
	if want := fmt.Sprintf("wrote %d of 250 hosts, the last one is host-%05d", written, written-1); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got error %v, want %s", err, want)
	}
	l.enabled = false
	if got := f.importHosts(false, lines...); len(got.created) != len(lines)-written || len(got.unchanged) != written {
		t.Errorf("again: %d created, %d unchanged", len(got.created), len(got.unchanged))
	}
}

// limitedTxStorage fails every transaction after a given number of them, once it is enabled.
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
