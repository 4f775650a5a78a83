// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"testing"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/testutil/must"
)

// lateUnit handles the signal of its reload a moment after its start, as lighttpd does.
const lateUnit = `[Service]
ExecStart=/bin/sh -c 'sleep 0.5; trap "touch ` + notes + `/heard" HUP; while :; do sleep 0.1; done'
ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
`

// TestReloadAfterStart reloads a service that has just been started.
func TestReloadAfterStart(t *testing.T) {
	m := newMachine(t)
	const unit = "omen-late.service"
	m.write("/run/systemd/system/"+unit, lateUnit)
	m.systemctl("daemon-reload")
	m.systemctl("start", unit)
	t.Cleanup(func() { m.systemctl("stop", unit) })
	s, err := service.Find(t.Context(), service.Spec{Root: "/", Unit: unit})
	must.OK(m.t, err)
	defer s.Close()
	must.OK(m.t, s.Reload(t.Context(), service.Reload{}))
	m.await("the service is reloaded", func() bool { _, err := os.Stat(notes + "/heard"); return err == nil })
	m.expect(unit, map[string]string{"ActiveState": "active", "NRestarts": "0"})
}
