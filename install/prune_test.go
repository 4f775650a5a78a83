// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/testutil/must"
)

// openState reads the store, as each operation does after it has taken the install lock.
func (h *testHost) openState() *hostState {
	h.t.Helper()
	hs := newHostState(h.installer)
	h.t.Cleanup(hs.close)
	must.OK(h.t, hs.readStoreLocked())
	must.OK(h.t, hs.openParent())
	return hs
}

func (h *testHost) remove(name string) {
	h.t.Helper()
	must.OK(h.t, os.RemoveAll(h.path(name)))
}

// obstruct puts a directory at a path, so that no file can be written or removed there.
func (h *testHost) obstruct(name string) {
	h.t.Helper()
	h.remove(name)
	h.mkdir(name + "/obstacle")
}

func (h *testHost) checkExists(name string, want bool) {
	h.t.Helper()
	if _, err := os.Lstat(h.path(name)); (err == nil) != want {
		h.t.Errorf("%s exists: %t, want %t", name, err == nil, want)
	}
}

func checkFailed(t *testing.T, err error, want bool) {
	t.Helper()
	if (err != nil) != want {
		t.Errorf("got error %v, want an error: %t", err, want)
	}
}

func TestPruningKeepsGenerationsNeededLater(t *testing.T) {
	prune := func(c *change, hs *hostState) error { return c.prune(hs, hs.current) }
	for name, tc := range map[string]struct {
		step  func(*change, *hostState) error
		next  int
		isNew bool
		want  []int
	}{
		"before a renewal": {prune, 8, true, []int{0, 3, 4, 6, 7}},
		"before a return":  {prune, 1, false, []int{0, 1, 3, 4, 6, 7}},
		"after a renewal":  {(*change).close, 7, true, []int{0, 4, 7}},
		"after a rollback": {(*change).close, 8, true, []int{0, 1, 2, 3, 4, 5, 6, 7, 8}},
	} {
		t.Run(name, func(t *testing.T) {
			hs := newServiceFixture(t).hs
			for number := range 9 {
				must.OK(t, os.MkdirAll(filepath.Join(hs.config.Root, webStoreDir, generation.NameOf(number)), 0o755))
			}
			must.OK(t, hs.store.SwitchTo(7))
			hs.current.number = 7
			hs.lastVerified.number = 4
			hs.original = &record.Original{Folder: &record.OriginalDir{Generation: 0}}
			must.OK(t, tc.step(&change{next: snapshot{number: tc.next}, isNewGeneration: tc.isNew}, hs))
			if got := must.Get(hs.store.Numbers())(t); !slices.Equal(got, tc.want) {
				t.Errorf("kept %v, want %v", got, tc.want)
			}
		})
	}
}
