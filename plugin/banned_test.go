// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"slices"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// omen-agent removes its hooks from a removed host, but keeps them during a quarantine.
func TestRefusalTellsRemovalFromQuarantine(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		wantRefusal := func(want string) {
			t.Helper()
			if got := f.tryLogin(tpm, loginAs(methodAllowList)).Errors; !slices.Equal(got, []string{want}) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		f.write("host/spire/quarantine", nil)
		wantRefusal("omen: refused: host-disabled")
		f.mustRequest(logical.DeleteOperation, "host/spire", nil)
		wantRefusal("omen: refused: host-disabled (banned)")
	})
}
