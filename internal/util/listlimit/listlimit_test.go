// SPDX-License-Identifier: Apache-2.0

package listlimit

import "testing"

func TestCounterStopsEndlessPages(t *testing.T) {
	for _, tc := range []struct {
		entries, size, wantAccepted int
		want                        string
	}{
		{1000, 20_000, 250, "the list has more than 250000 entries"},
		{1, 20, 20_000, "the list has more than 20000 pages"},
		{1, 1_000_000, 128, "the list is longer than 128 MB"},
	} {
		counter := Counter{MaxEntries: Entries}
		for page := range tc.wantAccepted {
			if err := counter.Add(tc.entries, tc.size); err != nil {
				t.Fatalf("page %d: %v", page+1, err)
			}
		}
		if err := counter.Add(tc.entries, tc.size); err == nil || err.Error() != tc.want {
			t.Errorf("got %v, want %s", err, tc.want)
		}
	}
}
