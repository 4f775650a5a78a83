// SPDX-License-Identifier: Apache-2.0

package hookunit

import (
	"testing"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestStoppedUnitIsDownUnlessItsSocketListens(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	systemd.SetUnit("relay.service", systemdtest.Properties{"TriggeredBy": []string{"relay.socket"}})
	unit := must.Get(service.Find(t.Context(), service.Spec{Root: "/", Unit: "relay.service"}))(t)
	defer unit.Close()
	for state, want := range map[string]bool{"active": false, "inactive": true} {
		systemd.SetUnit("relay.socket", systemdtest.Properties{"ActiveState": state})
		if got := IsDown(t.Context(), unit, ""); got != want {
			t.Errorf("with an %s socket: got %t", state, got)
		}
	}
}
