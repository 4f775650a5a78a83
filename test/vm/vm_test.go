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
var healthyUnits = map[string]string{debian.AgentService: "active success", debian.UnsealService: "active success", debian.KeylimeAgentService: "active success"}

// TestAgentWithKernelTPMAndMeasuredBoot takes one VM through reboots, suspend, clock changes,
// concurrent TPM use and a TPM that appears late.
func TestAgentWithKernelTPMAndMeasuredBoot(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t, "debian-vm.tar")

	t.Log("first boot, without certificates")
	h.bootAndWait()
	h.CheckUnitStates(map[string]string{debian.AgentService: "active success", debian.KeylimeAgentService: "active success"})
	first := h.WaitUntilServed()
	h.CheckKeylimeStartCount(1)
	h.wantAgentReadyBeforeKeylime()
	h.wantDoctorClean()
	h.enforceBootState(h.measuredBootState())

	t.Log("reboot with OpenBao down: keys are unsealed")
	must.OK(h.T, h.Env.Network.Bao.Stop())
	h.shutDown()
	h.bootAndWait()
	h.CheckUnitStates(healthyUnits)
	h.CheckUnsealedOffline()
	if served := h.WaitUntilServed(); !served.Equal(first) {
		t.Error("a different certificate is served")
	}
	h.CheckKeylimeStartCount(1)
	h.wantAgentReadyBeforeKeylime()

	t.Log("suspend past the renewal time: the agent renews on wakeup")
	must.OK(h.T, h.Env.Network.Bao.Start(ctx))
	h.setClock(h.nextRenewal().Add(-timeUntilRenewal))
	h.suspend(suspendDuration)
	second := h.WaitForNewCertificate(first, renewalTimeout)
	h.setClock(time.Now())

	t.Log("the TPM appears while the boot waits for it")
	h.shutDown()
	h.boot(lateTPMInit)
	h.waitForProperty(debian.AgentService, "waits for the TPM", "ActiveState", "inactive")
	h.bindTPMDriver()
	h.wantBooted()
	h.CheckUnitStates(healthyUnits)
	h.CheckUnsealedOffline()
	h.WaitUntilServed()
	h.CheckKeylimeStartCount(1)
	h.wantAgentReadyBeforeKeylime()

	t.Log("the clock jumps past the renewal time while other programs use the TPM")
	h.startTPMLoad()
	h.setClock(h.nextRenewal().Add(time.Minute))
	third := h.WaitForNewCertificate(second, renewalTimeout)
	h.setClock(time.Now())
	h.stopTPMLoad()

	t.Log("the TPM appears after the boot has stopped waiting for it")
	h.Output("install", "-D", shortTimeoutDropIn, "/etc/systemd/system/dev-tpmrm0.device.d/impatient.conf")
	h.shutDown()
	h.boot(lateTPMInit)
	h.WaitForJournal(debian.AgentService, "no TPM found")
	h.bindTPMDriver()
	h.WaitForJournal(debian.AgentService, "keys unsealed")
	h.Output("systemctl", "restart", debian.KeylimeAgentService) // the unit would otherwise wait two minutes before it retries
	if served := h.WaitUntilServed(); !served.Equal(third) {
		t.Error("a different certificate is served")
	}
	h.CheckUnitStates(map[string]string{debian.AgentService: "active success", debian.KeylimeAgentService: "active success"})

	t.Log("doctor's hint fixes a wrong clock")
	h.checkClockHint()
}
