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
var healthyUnits = map[string]string{debian.AgentService: "active success", debian.UnsealService: "active success", debian.KeylimeAgent: "active success"}

// TestKeylimeAgentStartsOncePerBoot covers a host's first boot and several boots after a power
// loss, with OpenBao reachable and unreachable. The Keylime agent must start exactly once per boot.
// It must wait until its certificate and key are in place, but no longer than [boot] hold.
func TestKeylimeAgentStartsOncePerBoot(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t)

	t.Log("first boot, without certificates")
	h.powerCycle()
	h.Expect(map[string]string{debian.AgentService: "active success", debian.KeylimeAgent: "active success"})
	first := h.WantServed()
	h.WantStarts(1)
	h.Await(debian.AgentService, "new certificates are installed")

	t.Log("reboot with OpenBao down: keys are unsealed and services are not delayed")
	must.OK(h.T, h.Story.World.Bao.Stop())
	h.powerCycle()
	h.Expect(healthyUnits)
	if h.Held() > 10*time.Second {
		t.Errorf("the Keylime agent was delayed by %s", h.Held())
	}
	if served := h.WantServed(); !served.Equal(first) {
		t.Error("a different certificate is served")
	}
	h.WantStarts(1)
	h.WantUnsealedOffline()

	t.Log("reboot with a renewal due and OpenBao down: the old certificate is served")
	h.certs[0].DNS = nil
	h.writeKeylimeConfig("")
	h.powerCycle()
	h.Await(debian.AgentService, "the installed certificates are valid")
	if served := h.WantServed(); !served.Equal(first) {
		t.Error("a different certificate is served")
	}
	h.WantStarts(1)
	if h.Held() > time.Minute {
		t.Errorf("the Keylime agent was delayed by %s", h.Held())
	}
	h.wantAgentOutput("status", "challenge")

	t.Log("reboot with a renewal due and OpenBao up: the renewal precedes the service's start")
	must.OK(h.T, h.Story.World.Bao.Start(ctx))
	h.powerCycle()
	h.Await(debian.AgentService, "new certificates are installed")
	second := h.WantServed()
	if second.Equal(first) || slices.Contains(second.DNSNames, "localhost") {
		t.Errorf("the certificate was not renewed, its names are %v", second.DNSNames)
	}
	h.WantStarts(1)

	t.Log("restarting omen-agent does not affect running services")
	h.Inside("systemctl", "restart", debian.AgentService)
	h.Expect(healthyUnits)
	h.WantServed()
	if h.Starts() != 1 {
		t.Errorf("the Keylime agent started %d times, want 1", h.Starts())
	}

	t.Log("power loss during a renewal, with OpenBao down: the previous set is restored before the service starts")
	must.OK(h.T, h.Story.World.Bao.Stop())
	must.OK(h.T, h.container.Cut())
	h.simulateTornRenewal()
	must.OK(h.T, h.Story.Auth.TPM.Reboot())
	must.OK(h.T, h.container.Boot(ctx))
	h.Expect(healthyUnits)
	if served := h.WantServed(); served.Equal(second) {
		t.Error("the interrupted set is served")
	}
	h.WantStarts(1)
	h.WantUnsealedOffline()

	t.Log("boot without certificates and with OpenBao down: services wait only for [boot] hold")
	must.OK(h.T, h.container.Cut())
	for _, dir := range []string{filepath.Join(h.container.Root(), "var/lib/omen-agent/keylime"), h.liveDir()} {
		must.OK(h.T, os.RemoveAll(dir))
	}
	h.writeKeylimeConfig("[boot]\nhold = \"20s\"\n")
	must.OK(h.T, h.Story.Auth.TPM.Reboot())
	must.OK(h.T, h.container.Begin())
	must.OK(h.T, wait.Poll(ctx, func(context.Context) error { return h.container.FindLeader() }))
	h.Await(debian.AgentService, "[boot] hold has elapsed")
	if h.Held() < 20*time.Second || h.Held() > 40*time.Second {
		t.Errorf("the Keylime agent was delayed by %s", h.Held())
	}
}

// wantAgentOutput runs an omen-agent subcommand, and checks that its output contains want.
func (h *testHost) wantAgentOutput(command, want string) {
	h.T.Helper()
	if output := h.Inside("omen-agent", command); !strings.Contains(output, want) {
		h.T.Errorf("output of %s does not contain %q:\n%s", command, want, output)
	}
}
