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

	t.Log("the first boot: there is nothing yet")
	h.powerCycle()
	h.Expect(map[string]string{debian.AgentService: "active success", debian.KeylimeAgent: "active success"})
	first := h.WantServed()
	h.WantStarts(1)
	h.Await(debian.AgentService, "new certificates are installed")

	t.Log("a reboot, OpenBao away: sealed keys come back, nobody waits")
	must.OK(h.T, h.Story.World.Bao.Stop())
	h.powerCycle()
	h.Expect(healthyUnits)
	if h.Held() > 10*time.Second {
		t.Errorf("held for %s", h.Held())
	}
	if served := h.WantServed(); !served.Equal(first) {
		t.Error("another certificate is served")
	}
	h.WantStarts(1)
	h.WantUnsealedOffline()

	t.Log("a reboot with a renewal due, OpenBao away: the old certificate can serve")
	h.certs[0].DNS = nil
	h.writeKeylimeConfig("")
	h.powerCycle()
	h.Await(debian.AgentService, "the installed certificates are valid")
	if served := h.WantServed(); !served.Equal(first) {
		t.Error("another certificate is served")
	}
	h.WantStarts(1)
	if h.Held() > time.Minute {
		t.Errorf("held for %s", h.Held())
	}
	h.wantAgentOutput("status", "challenge")

	t.Log("a reboot with a renewal due, OpenBao there: it comes first")
	must.OK(h.T, h.Story.World.Bao.Start(ctx))
	h.powerCycle()
	h.Await(debian.AgentService, "new certificates are installed")
	second := h.WantServed()
	if second.Equal(first) || slices.Contains(second.DNSNames, "localhost") {
		t.Errorf("names %v", second.DNSNames)
	}
	h.WantStarts(1)

	t.Log("systemctl restart: services that run are not held up")
	h.Inside("systemctl", "restart", debian.AgentService)
	h.Expect(healthyUnits)
	h.WantServed()
	if h.Starts() != 1 {
		t.Errorf("started %d times", h.Starts())
	}

	t.Log("a power cut in the middle of a renewal, OpenBao away: the set of before is whole when its service starts")
	must.OK(h.T, h.Story.World.Bao.Stop())
	must.OK(h.T, h.container.Cut())
	h.simulateTornRenewal()
	must.OK(h.T, h.Story.Auth.TPM.Reboot())
	must.OK(h.T, h.container.Boot(ctx))
	h.Expect(healthyUnits)
	if served := h.WantServed(); served.Equal(second) {
		t.Error("the set that was cut short is served")
	}
	h.WantStarts(1)
	h.WantUnsealedOffline()

	t.Log("a boot without certificates, OpenBao away: no longer than configured")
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
		t.Errorf("held for %s", h.Held())
	}
}

// wantAgentOutput runs an omen-agent subcommand, and checks that its output contains want.
func (h *testHost) wantAgentOutput(command, want string) {
	h.T.Helper()
	if output := h.Inside("omen-agent", command); !strings.Contains(output, want) {
		h.T.Errorf("%s does not say %q:\n%s", command, want, output)
	}
}
