// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// runPeriodic is what OpenBao does once a minute.
func (f *fleetFixture) runPeriodic() {
	f.t.Helper()
	must.OK(f.t, f.backend.periodic(f.t.Context(), &logical.Request{Storage: f.storage}))
}

// newProcess is the mount as its next process has it.
func (f *fleetFixture) newProcess() *fleetFixture {
	next := &fleetFixture{testMount: newTestMount(f.t, f.storage, "mount-1"), vendor: f.vendor}
	next.backend.wallClock = f.backend.wallClock
	next.backend.challenges.now = func() time.Duration { return time.Duration(next.clock.Add(1)) }
	return next
}

func (f *fleetFixture) lastSeen(host string) string {
	f.t.Helper()
	return f.read("host/" + host)["last_seen"].(string)
}

// When a host was last seen costs no write of its own: it goes to the storage
// with all others once a minute, and the next process reads it there.
func TestLastSeenIsFlushedPeriodically(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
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
		const seen = "2030-01-02T03:04:55Z"
		if got := f.lastSeen("spire"); got != seen {
			t.Errorf("last seen %s", got)
		}
		if got := f.lastSeen("auth"); got != "" {
			t.Errorf("seen %s and never was", got)
		}
		if got := f.newProcess().lastSeen("spire"); got != "" {
			t.Errorf("another process knows %s", got)
		}
		f.runPeriodic()
		if got := f.newProcess().lastSeen("spire"); got != seen {
			t.Errorf("after a minute another process knows %s", got)
		}
		info := f.mustRequest(logical.ListOperation, "hosts/detailed", nil).Data["key_info"].(map[string]any)
		if got := info["spire"].(map[string]any)["last_seen"]; got != seen {
			t.Errorf("listed as seen %v", got)
		}
		after := f.snapshot()
		f.runPeriodic()
		f.wantStorageUnchanged(after) // nobody logged in: nothing to write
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

// The end of a process writes what it knows; the next one refuses a clock that
// fell. What dies with a process is what it saw since the minute.
func TestLastSeenSurvivesCleanFailover(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		old := tpm.Clone()
		tpm.Counters.Clock += 1000
		f.mustLogin(tpm, loginAs(methodAllowList))

		killed := f.newProcess()
		killed.mustLogin(old, loginAs(methodAllowList)) // nothing says that its clock fell
		f.backend.Cleanup(t.Context())
		next := f.newProcess()
		next.wantLoginRefused(old, loginAs(methodAllowList), attest.RuleClone)
		next.mustLogin(tpm, loginAs(methodAllowList))
	})
}

// A standby never writes: not each minute, and not at its end.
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

// A write that fails is made up for at the next.
func TestLastSeenFlushIsRetried(t *testing.T) {
	s := &failingStorage{Storage: new(logical.InmemStorage)}
	f := newFleetFixture(t, s)
	f.newEnrolledTPM("spire")
	seen := f.lastSeen("spire")
	s.puts = 1
	if err := f.backend.periodic(t.Context(), &logical.Request{Storage: f.storage}); err == nil {
		t.Error("no error when the storage fails")
	}
	s.puts = 0
	if got := f.newProcess().lastSeen("spire"); got != "" {
		t.Errorf("stored as seen %s", got)
	}
	f.runPeriodic()
	if got := f.newProcess().lastSeen("spire"); got != seen {
		t.Errorf("stored as seen %s, was seen %s", got, seen)
	}
}

// Ten thousand hosts in one minute are a few transactions within OpenBao's
// bounds, and all are there in the next process.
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
	next := f.newProcess()
	for i := range largeFleetSize {
		last, ok, err := next.backend.lastSeen.get(t.Context(), f.storage, attest.TPMID(fakeTPMID(i)))
		must.OK(t, err)
		if want := (lastSeenEntry{unixTime: int64(i + 1), clock: uint64(i), resetCount: 3, restartCount: 4}); !ok || last != want {
			t.Fatalf("host %d: %+v, %v", i, last, ok)
		}
	}
	// One that logs in again costs its shard.
	next.backend.lastSeen.record(attest.TPMID(fakeTPMID(7)), lastSeenEntry{unixTime: largeFleetSize + 1, resetCount: 3, restartCount: 5})
	s.commits = nil
	next.runPeriodic()
	if len(s.commits) != 1 || s.commits[0].writes != 1 || s.commits[0].bytes > 1<<10 {
		t.Errorf("transactions: %+v", s.commits)
	}
}

// A host that is gone is forgotten, also where it was seen by another process.
func TestLastSeenIsRemovedWithHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		f.runPeriodic()
		next := f.newProcess()
		next.mustRequest(logical.DeleteOperation, "host/spire", nil)
		next.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		next.runPeriodic()
		next.enrol("spire", tpm)
		for _, f := range []*fleetFixture{next, next.newProcess()} {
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

// What is stored in a shard and cut off is no sighting, and no reason to fail.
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
