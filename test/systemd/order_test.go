// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// TestRestartIgnoresPendingAgentJob restarts a service that is ordered after the agent's unit.
// The restart must finish even though systemd has a pending job for the agent's unit. Such a job
// exists while the agent delays the boot, or when the agent is stopped during a renewal.
func TestRestartIgnoresPendingAgentJob(t *testing.T) {
	f := newFixture(t)
	const unit = "/etc/systemd/system/" + agentService
	f.writeFile(unit, "[Unit]\nBefore="+registrarUnit+"\n[Service]\nType=oneshot\nExecStart=/bin/sleep 300\n")
	t.Cleanup(func() {
		f.systemctl("stop", agentService)
		must.OK(f.t, os.Remove(unit))
		f.systemctl("daemon-reload")
	})
	f.systemctl("daemon-reload")
	f.mustRenew(f.newItem("registrar", "keylime-registrar"))
	f.systemctl("start", "--no-block", agentService)
	f.waitFor("the agent's unit starts", func() bool { return f.unitProperty(agentService, "ActiveState") == "activating" })
	start := time.Now()
	f.mustRenew(f.newItem("registrar", "keylime-registrar"))
	if elapsed := time.Since(start); elapsed > 30*time.Second {
		t.Errorf("the renewal took %s", elapsed)
	}
	if state := f.unitProperty(agentService, "ActiveState"); state != "activating" {
		t.Errorf("the agent's unit is %s", state)
	}
	f.wantProperties(registrarUnit, map[string]string{"ActiveState": "active"})
}
