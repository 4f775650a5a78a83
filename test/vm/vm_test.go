// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
)

// healthyUnits maps each unit to its expected state after a successful boot.
var healthyUnits = map[string]string{debian.AgentService: "active success", debian.UnsealService: "active success", debian.KeylimeAgent: "active success"}

// TestAgentWithKernelTPMAndMeasuredBoot takes one VM through reboots, suspend, clock changes,
// concurrent TPM use and a TPM that appears late.
func TestAgentWithKernelTPMAndMeasuredBoot(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t, "debian-vm.tar")

	t.Log("the first boot: there is nothing yet")
	h.bootAndWait()
	h.Expect(map[string]string{debian.AgentService: "active success", debian.KeylimeAgent: "active success"})
	first := h.WantServed()
	h.WantStarts(1)
	h.wantAgentReadyBeforeKeylime()
	h.wantDoctorClean()
	h.enforceBootState(h.measuredBootState())

	t.Log("a reboot, OpenBao away: sealed keys come back")
	must.OK(h.T, h.Story.World.Bao.Stop())
	h.shutDown()
	h.bootAndWait()
	h.Expect(healthyUnits)
	h.WantUnsealedOffline()
	if served := h.WantServed(); !served.Equal(first) {
		t.Error("another certificate is served")
	}
	h.WantStarts(1)
	h.wantAgentReadyBeforeKeylime()

	t.Log("a sleep past the time of the renewal: it comes with the waking")
	must.OK(h.T, h.Story.World.Bao.Start(ctx))
	h.setClock(h.nextRenewal().Add(-timeUntilRenewal))
	h.suspend(suspendDuration)
	second := h.AwaitAnother(first, renewalTimeout)
	h.setClock(time.Now())

	t.Log("a TPM that comes while the boot waits for it: nothing was missed")
	h.shutDown()
	h.boot(lateTPMInit)
	h.waitForProperty(debian.AgentService, "waits for the TPM", "ActiveState", "inactive")
	h.bindTPMDriver()
	h.wantBooted()
	h.Expect(healthyUnits)
	h.WantUnsealedOffline()
	h.WantServed()
	h.WantStarts(1)
	h.wantAgentReadyBeforeKeylime()

	t.Log("a clock that is set past the time of the renewal, while others use the TPM")
	h.startTPMLoad()
	h.setClock(h.nextRenewal().Add(time.Minute))
	third := h.AwaitAnother(second, renewalTimeout)
	h.setClock(time.Now())
	h.stopTPMLoad()

	t.Log("a TPM that comes when nobody waits for it any more")
	h.Inside("install", "-D", shortTimeoutDropIn, "/etc/systemd/system/dev-tpmrm0.device.d/impatient.conf")
	h.shutDown()
	h.boot(lateTPMInit)
	h.Await(debian.AgentService, "no TPM found")
	h.bindTPMDriver()
	h.Await(debian.AgentService, "keys unsealed")
	h.Inside("systemctl", "restart", debian.KeylimeAgent) // the unit would otherwise wait two minutes before it retries
	if served := h.WantServed(); !served.Equal(third) {
		t.Error("another certificate is served")
	}
	h.Expect(map[string]string{debian.AgentService: "active success", debian.KeylimeAgent: "active success"})

	t.Log("a clock that is wrong, and the hint for it")
	h.checkClockHint()
}
