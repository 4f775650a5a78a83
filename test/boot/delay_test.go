// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

func TestAttestProgramsDelaysOnlyTheKeylimeAgent(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 30*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t)
	must.OK(t, h.container.RootFS().WriteFile("/usr/bin/apt-get", "")) // this root has only dpkg
	h.setAttestPrograms(true)

	t.Log("the daemon installs the files from its sandbox, and delays nothing in this boot")
	h.powerCycle()
	first := h.WaitUntilServed()
	h.MustRun("ls", programfiles.AptHookFile, programfiles.DpkgHookFile, "/etc/ima/omen-policy", "/etc/dracut.conf.d/omen.conf")
	h.MustRun("systemctl", "daemon-reload")
	h.MustRun("systemctl", "restart", debian.KeylimeAgentService)
	h.WaitUntilServed()

	t.Log("the next boot finishes without the Keylime agent, and no check fails")
	h.powerCycle()
	h.CheckUnitStates(map[string]string{"multi-user.target": "active ", unitfile.Delay: "active success", debian.KeylimeAgentService: "inactive success"})
	h.MustRun("omen-agent", "verify")
	h.MustRun("omen-agent", "doctor", "--check", "served")
	if status := h.Output("omen-agent", "status"); strings.Contains(status, "not running") {
		t.Errorf("the status reports a fault:\n%s", status)
	}
	h.MustRun("systemctl", "daemon-reload")

	t.Log("a renewal waits for the Keylime agent")
	h.MustRun("omen-agent", "renew")
	h.wantDelayedStart()
	if h.WaitUntilServed().Equal(first) {
		t.Error("the old certificate is served")
	}
	if journal := h.Journal(debian.AgentService); strings.Contains(journal, "event=alarm") {
		t.Errorf("the daemon has raised an alarm:\n%s", journal)
	}

	t.Log("so does the daemon's renewal at boot")
	h.certs[0].DNS = nil
	h.writeKeylimeConfig("")
	h.powerCycle()
	h.CheckUnitStates(map[string]string{debian.KeylimeAgentService: "inactive success"})
	wait.For(t, 2*unitfile.DelayTime, "the Keylime agent starts", func() bool { return h.KeylimeStartCount() > 0 })
	h.WaitForJournal(debian.AgentService, "renewed")
	h.wantDelayedStart()
	h.WaitUntilServed()

	t.Log("stopping the Keylime agent ends the delay, so that nothing starts it later")
	h.powerCycle()
	h.MustRun("systemctl", "stop", debian.KeylimeAgentService)
	wait.For(t, time.Minute, "the delay ends", func() bool { return h.UnitProperty(unitfile.Delay, "ActiveState") == "inactive" })
	h.MustRun("systemctl", "start", debian.KeylimeAgentService)
	h.WaitUntilServed()

	t.Log("without the setting, the hooks and the delay are gone")
	h.setAttestPrograms(false)
	h.MustRun("omen-agent", "login")
	h.powerCycle()
	h.CheckUnitStates(healthyUnits)
	h.MustRun("test", "!", "-e", programfiles.DpkgHookFile)

	t.Log("removing the package removes the hooks")
	h.setAttestPrograms(true)
	h.MustRun("omen-agent", "login")
	h.MustRun("test", "-e", programfiles.AptHookFile)
	h.MustRun("dpkg", "--remove", "omen-agent")
	h.MustRun("test", "!", "-e", programfiles.AptHookFile, "-a", "!", "-e", programfiles.DpkgHookFile)
}

func (h *testHost) setAttestPrograms(isOn bool) {
	h.T.Helper()
	admin := must.Get(h.Env.Network.Bao.AdminClient(h.Context))(h.T)
	settings := map[string]any{"address": testnet.AuthIP, "programs": isOn}
	must.Get(admin.Logical().WriteWithContext(h.Context, "auth/tpm/host/"+h.Env.Auth.Name+"/keylime", settings))(h.T)
}

// wantDelayedStart checks that the Keylime agent has not started before the end of the delay.
func (h *testHost) wantDelayedStart() {
	h.T.Helper()
	const start = "ExecMainStartTimestampMonotonic"
	if delay := h.UnitTimestamp(debian.KeylimeAgentService, start) - h.UnitTimestamp("network-online.target", "ActiveEnterTimestampMonotonic"); delay < unitfile.DelayTime {
		h.T.Errorf("the Keylime agent has started after %s", delay)
	}
}
