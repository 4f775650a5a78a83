// SPDX-License-Identifier: Apache-2.0

package service

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestQueriesSurviveReexecutionOfSystemd(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	systemd.SetUnit("relay.service", systemdtest.Properties{"ActiveState": "active"})
	unit := must.Get(Find(t.Context(), Spec{Root: "/", Unit: "relay.service"}))(t)
	defer unit.Close()
	systemd.DropQueries(2)
	must.OK(t, unit.Alive(t.Context()))
	must.Get(StatusOf(t.Context(), unit))(t) // the unit's own connection is still closed

	hook := Reload{Command: []string{"/srv/hook"}}
	file := hook.runFile("/")
	must.OK(t, os.MkdirAll(filepath.Dir(string(file)), 0o711))
	must.OK(t, file.write(runRecord{Unit: "ended.service", Began: time.Now()}))
	systemd.DropQueries(1)
	must.OK(t, hook.Await(t.Context(), "/", time.Minute))
	systemd.DropQueries(1)
	must.OK(t, hook.Outcome(t.Context(), "/"))
}
