// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// healthyUnits maps each unit to its expected state after a successful boot.
var healthyUnits = map[string]string{debian.AgentService: "active success", debian.UnsealService: "active success", debian.KeylimeAgentService: "active success"}

// TestKeylimeAgentStartsOncePerBoot covers a host's first boot and several boots after a power
// loss, with OpenBao reachable and unreachable. The Keylime agent must start exactly once per boot.
// Its start must be delayed until its certificate and key are in place, but at most by the "hold"
// setting in [boot].
func TestKeylimeAgentStartsOncePerBoot(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t)

	t.Log("first boot, without certificates")
	h.powerCycle()
	h.CheckUnitStates(map[string]string{debian.AgentService: "active success", debian.KeylimeAgentService: "active success"})
	first := h.WaitUntilServed()
	h.CheckKeylimeStartCount(1)
	h.WaitForJournal(debian.AgentService, "new certificates are installed")

	t.Log("reboot with OpenBao down: keys are unsealed and services are not delayed")
	must.OK(h.T, h.Env.Network.Bao.Stop())
	h.powerCycle()
	h.CheckUnitStates(healthyUnits)
	if h.KeylimeStartDelay() > 10*time.Second {
		t.Errorf("the Keylime agent was delayed by %s", h.KeylimeStartDelay())
	}
	if served := h.WaitUntilServed(); !served.Equal(first) {
		t.Error("a different certificate is served")
	}
	h.CheckKeylimeStartCount(1)
	h.CheckUnsealedOffline()

	t.Log("reboot with a changed configuration and OpenBao down: the old certificate is served")
	h.certs[0].DNS = nil
	h.writeKeylimeConfig("")
	h.powerCycle()
	h.WaitForJournal(debian.AgentService, "the installed certificates are valid")
	if served := h.WaitUntilServed(); !served.Equal(first) {
		t.Error("a different certificate is served")
	}
	h.CheckKeylimeStartCount(1)
	if h.KeylimeStartDelay() > time.Minute {
		t.Errorf("the Keylime agent was delayed by %s", h.KeylimeStartDelay())
	}
	h.wantAgentOutput("status", "challenge")

	t.Log("reboot with a changed configuration and OpenBao up: the renewal precedes the service's start")
	must.OK(h.T, h.Env.Network.Bao.Start(ctx))
	h.powerCycle()
	h.WaitForJournal(debian.AgentService, "new certificates are installed")
	second := h.WaitUntilServed()
	if second.Equal(first) || slices.Contains(second.DNSNames, "localhost") {
		t.Errorf("the certificate was not renewed, its names are %v", second.DNSNames)
	}
	h.CheckKeylimeStartCount(1)

	t.Log("restarting omen-agent does not affect running services")
	h.Output("systemctl", "restart", debian.AgentService)
	h.CheckUnitStates(healthyUnits)
	h.WaitUntilServed()
	if h.KeylimeStartCount() != 1 {
		t.Errorf("the Keylime agent started %d times, want 1", h.KeylimeStartCount())
	}

	t.Log("power loss during a renewal, with OpenBao down: the previous set is restored before the service starts")
	must.OK(h.T, h.Env.Network.Bao.Stop())
	must.OK(h.T, h.container.PowerOff())
	h.simulateTornRenewal()
	must.OK(h.T, h.Env.Auth.TPM.Reboot())
	must.OK(h.T, h.container.Boot(ctx))
	h.CheckUnitStates(healthyUnits)
	if served := h.WaitUntilServed(); served.Equal(second) {
		t.Error("the interrupted set is served")
	}
	h.CheckKeylimeStartCount(1)
	h.CheckUnsealedOffline()

	t.Log("boot without certificates and with OpenBao down: services wait only for [boot] hold")
	must.OK(h.T, h.container.PowerOff())
	for _, dir := range []string{filepath.Join(h.container.RootDir(), "var/lib/omen-agent/keylime"), h.liveDir()} {
		must.OK(h.T, os.RemoveAll(dir))
	}
	h.writeKeylimeConfig("[boot]\nhold = \"20s\"\n")
	must.OK(h.T, h.Env.Auth.TPM.Reboot())
	must.OK(h.T, h.container.StartBoot())
	must.OK(h.T, wait.Poll(ctx, func(context.Context) error { return h.container.FindLeader() }))
	h.WaitForJournal(debian.AgentService, "[boot] hold has elapsed")
	if h.KeylimeStartDelay() < 20*time.Second || h.KeylimeStartDelay() > 40*time.Second {
		t.Errorf("the Keylime agent was delayed by %s", h.KeylimeStartDelay())
	}
}

// wantAgentOutput runs an omen-agent subcommand, and checks that its output contains want.
func (h *testHost) wantAgentOutput(command, want string) {
	h.T.Helper()
	if output := h.Output("omen-agent", command); !strings.Contains(output, want) {
		h.T.Errorf("output of %s does not contain %q:\n%s", command, want, output)
	}
}
