// SPDX-License-Identifier: Apache-2.0

package install

import (
	"testing"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

// No program of Omen calls these functions, but they are released.
func TestStepwiseInstallationAndRollback(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	ctx := t.Context()
	wantServed := func(item Item) {
		t.Helper()
		if got, want := h.servedSerial(keylime.Registrar), leafSerial(t, item); got != want {
			t.Errorf("the service presents %s, want %s", got, want)
		}
	}
	finish := func(change *Change) {
		t.Helper()
		must.OK(t, change.Reload(ctx))
		must.OK(t, change.Probe(ctx))
		must.OK(t, change.Close())
	}
	newItems := func() []Item { return []Item{h.item("registrar", keylime.Registrar)} }
	first, second, third := newItems(), newItems(), newItems()
	finish(must.Get(h.installer.Install(ctx, first))(t))
	finish(must.Get(h.installer.Install(ctx, second))(t))
	wantServed(second[0])

	finish(must.Get(h.installer.InstallPrevious(ctx, withoutPEM(second)))(t))
	wantServed(first[0])

	change := must.Get(h.installer.Install(ctx, third))(t)
	must.OK(t, change.Reload(ctx))
	must.OK(t, change.RollBack(ctx))
	must.OK(t, change.Close())
	wantServed(first[0])
}
