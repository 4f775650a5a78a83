// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"
	"github.com/openbao/openbao/sdk/v2/physical/inmem"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// runPeriodic calls the periodic function, as OpenBao does once a minute.
func (f *fleetFixture) runPeriodic() {
	f.t.Helper()
	must.OK(f.t, f.backend.periodicFunc(f.t.Context(), &logical.Request{Storage: f.storage}))
}

// newPluginProcess returns a new backend on the same storage, as after a restart or a failover.
func (f *fleetFixture) newPluginProcess() *fleetFixture {
	next := &fleetFixture{testMount: newTestMount(f.t, f.storage, "mount-1"), vendor: f.vendor}
	next.backend.wallClock = f.backend.wallClock
	next.backend.challenges.now = func() time.Duration { return time.Duration(next.clock.Add(1)) }
	return next
}

func (f *fleetFixture) lastSeen(host string) string {
	f.t.Helper()
	return f.read("host/" + host)["last_seen"].(string)
}

// A login does not write its last-seen time. All entries are flushed together once a minute, and a
// new process then reads them from storage.
func TestLastSeenIsFlushedPeriodically(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		now := time.Now().UTC().Truncate(time.Second)
		f.backend.wallClock = func() time.Time { return now }
		tpm := f.newTPM()
		f.enrol("spire", tpm)
		f.enrol("auth", f.newTPM())
		f.mustLogin(tpm, loginAs(methodAllowList))
		before := f.snapshot()
		for range 50 {
			now = now.Add(time.Second)
			f.mustLogin(tpm, loginAs(methodAllowList))
		}
		f.wantStorageUnchanged(before)
		seen := now.Format(time.RFC3339)
		if got := f.lastSeen("spire"); got != seen {
			t.Errorf("last seen %s", got)
		}
		if got := f.lastSeen("auth"); got != "" {
			t.Errorf("last_seen is %s for a host that never logged in", got)
		}
		if got := f.newPluginProcess().lastSeen("spire"); got != "" {
			t.Errorf("another process knows %s", got)
		}
		f.runPeriodic()
		if got := f.newPluginProcess().lastSeen("spire"); got != seen {
			t.Errorf("after a minute another process knows %s", got)
		}
		info := f.mustRequest(logical.ListOperation, "hosts/detailed", nil).Data["key_info"].(map[string]any)
		if got := info["spire"].(map[string]any)["last_seen"]; got != seen {
			t.Errorf("listed as seen %v", got)
		}
		after := f.snapshot()
		f.runPeriodic()
		f.wantStorageUnchanged(after) // no logins since the last flush, so no writes
		if writes := f.read("statistics")["last_seen_writes"]; writes != uint64(1) {
			t.Errorf("%v writes", writes)
		}
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.runPeriodic()
		if writes := f.read("statistics")["last_seen_writes"]; writes != uint64(2) {
			t.Errorf("%v writes", writes)
		}
	})
}

// A clean shutdown flushes the last-seen table, so the next process detects a TPM clock that went
// backward. A crash loses the entries since the last flush.
func TestLastSeenSurvivesCleanFailover(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		old := tpm.Clone()
		tpm.Counters.Clock += 1000
		f.mustLogin(tpm, loginAs(methodAllowList))

		afterCrash := f.newPluginProcess()
		// The latest entry was not flushed, so the new process does not notice the lower clock.
		afterCrash.mustLogin(old, loginAs(methodAllowList))
		f.backend.Cleanup(t.Context())
		next := f.newPluginProcess()
		next.wantLoginRejected(old, loginAs(methodAllowList), attest.RuleClone)
		next.mustLogin(tpm, loginAs(methodAllowList))
	})
}

// A standby writes neither in its periodic function nor at shutdown.
func TestStandbyDoesNotFlushLastSeen(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		f.newEnrolledTPM("spire")
		before := f.snapshot()
		f.becomeStandby()
		f.runPeriodic()
		f.backend.Cleanup(t.Context())
		f.wantStorageUnchanged(before)
	})
}

func TestLastSeenFlushIsRetried(t *testing.T) {
	s := &failingStorage{Storage: new(logical.InmemStorage)}
	f := newFleetFixture(t, s)
	f.newEnrolledTPM("spire")
	seen := f.lastSeen("spire")
	s.puts = 1
	if err := f.backend.periodicFunc(t.Context(), &logical.Request{Storage: f.storage}); err == nil {
		t.Error("no error when the storage fails")
	}
	s.puts = 0
	if got := f.newPluginProcess().lastSeen("spire"); got != "" {
		t.Errorf("stored as seen %s", got)
	}
	f.runPeriodic()
	if got := f.newPluginProcess().lastSeen("spire"); got != seen {
		t.Errorf("stored as seen %s, was seen %s", got, seen)
	}
}

// Ten thousand logins within a minute are flushed in a few transactions within OpenBao's limits,
// and a new process finds all of them.
func TestLastSeenFlushUsesBoundedTransactions(t *testing.T) {
	s := newCountingStorage(t)
	f := newFleetFixture(t, s)
	for i := range largeFleetSize {
		f.backend.lastSeen.record(attest.TPMID(fakeTPMID(i)), lastSeenEntry{unixTime: int64(i + 1), clock: uint64(i), resetCount: 3, restartCount: 4})
	}
	s.commits = nil
	f.runPeriodic()
	wantTransactionsBounded(t, s.commits)
	if len(s.commits) == 0 || len(s.commits) > 12 {
		t.Errorf("%d transactions", len(s.commits))
	}
	next := f.newPluginProcess()
	for i := range largeFleetSize {
		last, ok, err := next.backend.lastSeen.get(t.Context(), f.storage, attest.TPMID(fakeTPMID(i)))
		must.OK(t, err)
		if want := (lastSeenEntry{unixTime: int64(i + 1), clock: uint64(i), resetCount: 3, restartCount: 4}); !ok || last != want {
			t.Fatalf("host %d: %+v, %v", i, last, ok)
		}
	}
	// One more login rewrites only that TPM's shard.
	next.backend.lastSeen.record(attest.TPMID(fakeTPMID(7)), lastSeenEntry{unixTime: largeFleetSize + 1, resetCount: 3, restartCount: 5})
	s.commits = nil
	next.runPeriodic()
	if len(s.commits) != 1 || s.commits[0].writes != 1 || s.commits[0].bytes > 1<<10 {
		t.Errorf("transactions: %+v", s.commits)
	}
}

// Deleting a host removes its last-seen entry, even if an earlier process stored the entry.
func TestLastSeenIsRemovedWithHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		f.runPeriodic()
		next := f.newPluginProcess()
		next.mustRequest(logical.DeleteOperation, "host/spire", nil)
		next.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		next.runPeriodic()
		next.enrol("spire", tpm)
		for _, f := range []*fleetFixture{next, next.newPluginProcess()} {
			if got := f.lastSeen("spire"); got != "" {
				t.Errorf("last seen %s", got)
			}
		}
		for key, value := range f.snapshot() {
			if strings.HasPrefix(key, lastSeenPrefix) && value != "" {
				t.Errorf("%s is %d bytes", key, len(value))
			}
		}
	})
}

func TestParseLastSeenIgnoresPartialEntry(t *testing.T) {
	all := map[[32]byte]lastSeenEntry{{1}: {unixTime: 5, clock: 6, resetCount: 7, restartCount: 8}, {2}: {unixTime: 9}}
	shard := lastSeenShard{byTPM: maps.Clone(all)}
	b := shard.encode()
	if got := parseLastSeen(b); fmt.Sprint(got) != fmt.Sprint(all) {
		t.Errorf("read %v", got)
	}
	for cut := range lastSeenEntrySize {
		if got := parseLastSeen(b[:len(b)-1-cut]); len(got) != 1 {
			t.Errorf("%d bytes: %v", len(b)-1-cut, got)
		}
	}
}

// If the transaction fails, the in-memory last-seen entry must be kept too.
func TestFailedHostWriteKeepsLastSeen(t *testing.T) {
	backing, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	s := &failingCommitStorage{TransactionalStorage: logical.NewLogicalStorage(backing).(logical.TransactionalStorage)}
	f := newFleetFixture(t, s)
	tpm := f.newEnrolledTPM("spire")
	seen := f.lastSeen("spire")
	s.commitErr = errors.New("disk full")
	for path, op := range map[string]logical.Operation{
		"host/spire": logical.DeleteOperation, "host/spire/accept-reset": logical.UpdateOperation,
	} {
		if _, err := f.request(op, path, nil); err == nil {
			t.Errorf("%s succeeded", path)
		}
	}
	if _, err := f.request(logical.UpdateOperation, "host/spire/replace", map[string]any{"tpm_ids": sequentialTPMID(1)}); err == nil {
		t.Error("replace succeeded")
	}
	s.commitErr = nil
	if got := f.lastSeen("spire"); got != seen || got == "" {
		t.Errorf("last seen %q, was %q", got, seen)
	}
	clone := tpm.Clone()
	clone.Counters.Clock = 0
	f.mustLogin(tpm, loginAs(methodAllowList))
	f.wantLoginRejected(clone, loginAs(methodAllowList), attest.RuleClone)
	f.mustRequest(logical.DeleteOperation, "host/spire", nil)
}
