// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"testing"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

// lateHandlerUnit installs its SIGHUP handler shortly after it starts, as lighttpd does.
const lateHandlerUnit = `[Service]
ExecStart=/bin/sh -c 'sleep 0.5; trap "touch ` + scratchDir + `/heard" HUP; while :; do sleep 0.1; done'
ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
`

// TestEarlyReloadKeepsServiceAlive reloads a service that has not installed its signal
// handler yet.
func TestEarlyReloadKeepsServiceAlive(t *testing.T) {
	f := newFixture(t)
	const unit = "omen-late.service"
	f.writeFile("/run/systemd/system/"+unit, lateHandlerUnit)
	f.systemctl("daemon-reload")
	f.systemctl("start", unit)
	t.Cleanup(func() { f.systemctl("stop", unit) })
	s, err := service.Find(t.Context(), service.Spec{Root: "/", Unit: unit})
	must.OK(f.t, err)
	defer s.Close()
	must.OK(f.t, s.Reload(t.Context(), service.Reload{}))
	f.waitFor("the service is reloaded", func() bool { return fileExists(scratchDir + "/heard") })
	f.wantProperties(unit, map[string]string{"ActiveState": "active", "NRestarts": "0"})
}
