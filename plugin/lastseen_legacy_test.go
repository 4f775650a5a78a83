// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// Entries in the format of v0.1.0 are readable immediately, and are migrated by the first periodic
// run. No entry is lost, removed entries stay removed, and newer entries win.
func TestLegacyLastSeenIsMigrated(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		const hosts = 1000
		legacy := map[int]*lastSeenShard{}
		want := map[attest.TPMID]lastSeenEntry{}
		for i := range hosts {
			id := attest.TPMID(fakeTPMID(i))
			tpm := tpmIDBytes(id)
			want[id] = lastSeenEntry{unixTime: int64(i + 1), clock: uint64(i), resetCount: 3, restartCount: 4}
			n := int(tpm[0] % 64)
			if legacy[n] == nil {
				legacy[n] = &lastSeenShard{byTPM: map[[32]byte]lastSeenEntry{}}
			}
			legacy[n].byTPM[tpm] = want[id]
		}
		for n, shard := range legacy {
			must.OK(t, f.storage.Put(t.Context(), &logical.StorageEntry{Key: legacyLastSeenKey(n), Value: shard.encode()}))
		}
		wantEntries := func(f *fleetFixture) {
			t.Helper()
			for id, entry := range want {
				if last, _, err := f.backend.lastSeen.get(t.Context(), f.storage, id); err != nil || last != entry {
					t.Fatalf("%s: %+v, %v, want %+v", id, last, err, entry)
				}
			}
		}
		wantEntries(f.newPluginProcess())

		// A process that exits before its first periodic run leaves only some shards in the new
		// format.
		shortLivedProcess := f.newPluginProcess()
		removed, newer := attest.TPMID(fakeTPMID(1)), attest.TPMID(fakeTPMID(2))
		_, _, err := shortLivedProcess.backend.lastSeen.get(t.Context(), f.storage, newer)
		must.OK(t, err)
		want[removed] = lastSeenEntry{}
		want[newer] = lastSeenEntry{unixTime: 5000, resetCount: 9}
		shortLivedProcess.backend.lastSeen.remove(removed)
		shortLivedProcess.backend.lastSeen.record(newer, want[newer])
		shortLivedProcess.backend.Cleanup(t.Context())
		wantEntries(f.newPluginProcess())

		next := f.newPluginProcess()
		next.runPeriodic()
		wantEntries(next)
		wantEntries(f.newPluginProcess())
		if leftover := slices.DeleteFunc(f.storedKeys(), func(key string) bool {
			return !strings.HasPrefix(key, lastSeenPrefix) || strings.HasPrefix(key, lastSeenPrefix+"2/")
		}); len(leftover) != 0 {
			t.Errorf("legacy keys remain: %v", leftover)
		}
		before := f.snapshot()
		next.runPeriodic()
		f.newPluginProcess().runPeriodic()
		f.wantStorageUnchanged(before)
	})
}
