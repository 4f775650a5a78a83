// SPDX-License-Identifier: Apache-2.0

package hookunit

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"

	"funlab.casa/omen/internal/system/service"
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

type unreachableUnit struct{ service.Controller }

func (unreachableUnit) Name() string                { return "relay.service" }
func (unreachableUnit) Alive(context.Context) error { return net.ErrClosed }

func TestUnknownStateIsNeitherDownNorFine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if IsDown(t.Context(), unreachableUnit{}, "") {
			t.Error("a rollback would restart a unit that may be running")
		}
		if err := Check(t.Context(), "hook", unreachableUnit{}, ""); !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v, want the error of the status query", err)
		}
	})
}

func TestOpenPortSufficesIfStateIsUnknown(t *testing.T) {
	listener := must.Get(new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	must.OK(t, Check(t.Context(), "hook", unreachableUnit{}, listener.Addr().String()))
}
