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

// When hosts were last seen, as v0.1.0 stored it, is read at once and written anew in
// the first minute: nothing is lost, what was forgotten stays so, what is newer wins.
func TestLastSeenInItsFirstForm(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		const hosts = 1000
		old := map[int]*seenShard{}
		want := map[attest.TPMID]sighting{}
		for i := range hosts {
			id := attest.TPMID(numbered(i))
			tpm := tpmBytes(id)
			want[id] = sighting{at: int64(i + 1), clock: uint64(i), reset: 3, restart: 4}
			n := int(tpm[0] % 64)
			if old[n] == nil {
				old[n] = &seenShard{byTPM: map[[32]byte]sighting{}}
			}
			old[n].byTPM[tpm] = want[id]
		}
		for n, shard := range old {
			must.OK(t, f.s.Put(t.Context(), &logical.StorageEntry{Key: firstKey(n), Value: shard.bytes()}))
		}
		holds := func(f *fleet) {
			t.Helper()
			for id, seen := range want {
				if last, _, err := f.b.seen.last(t.Context(), f.s, id); err != nil || last != seen {
					t.Fatalf("%s: %+v, %v, want %+v", id, last, err, seen)
				}
			}
		}
		holds(f.again())

		// A process that ends within its first minute has written some in the second form.
		short := f.again()
		gone, newer := attest.TPMID(numbered(1)), attest.TPMID(numbered(2))
		_, _, err := short.b.seen.last(t.Context(), f.s, newer)
		must.OK(t, err)
		want[gone], want[newer] = sighting{}, sighting{at: 5000, reset: 9}
		short.b.seen.forget(gone)
		short.b.seen.note(newer, want[newer])
		short.b.Cleanup(t.Context())
		holds(f.again())

		next := f.again()
		next.minute()
		holds(next)
		holds(f.again())
		if first := slices.DeleteFunc(f.keys(), func(key string) bool {
			return !strings.HasPrefix(key, seenPrefix) || strings.HasPrefix(key, seenPrefix+"2/")
		}); len(first) != 0 {
			t.Errorf("left of the first form: %v", first)
		}
		before := f.content()
		next.minute()
		f.again().minute()
		f.wantContent(before)
	})
}
