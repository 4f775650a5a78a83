// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

const userDropIn = "etc/keylime/agent.conf.d/70-user.conf"

// keepAgentRoot writes the drop-in with which the user keylime would make the Keylime agent stay root.
func (h *testHost) keepAgentRoot() {
	h.write(userDropIn, "[agent]\nrun_as = \"\"\n", 0o644)
	h.chown(userDropIn, serviceUID)
}

func TestStartCommandOfAgentGetsPins(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	h.keepAgentRoot()
	before := h.pid("keylime_agent")
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	pid := h.pid("keylime_agent")
	environment := string(must.Get(os.ReadFile("/proc/" + pid + "/environ"))(t))
	if pid == before || !strings.Contains(environment, "KEYLIME_AGENT_RUN_AS=keylime:tss\x00") {
		t.Errorf("process %s follows %s, with %q", pid, before, environment)
	}
	if _, uid := h.modeAndOwner(keylimeLiveDir + "/agent.key"); uid != serviceUID {
		t.Errorf("the key belongs to %d", uid)
	}
}

const pinFile = "var/lib/omen-agent/keylime/" + keylimeguard.CommandFileName

func TestRenewalReplacesDamagedPins(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	want := h.read(pinFile)
	for name, content := range map[string]string{pinFile: "garbage", pinFile + "/inner": "", pinFile + ".new/inner": ""} {
		must.OK(t, os.Remove(h.path(pinFile)))
		h.write(name, content, 0o644)
		must.OK(t, h.renew(h.agentItem("0.2.9")))
		if got := h.read(pinFile); got != want {
			t.Errorf("after damage to %s, the pins are %q", name, got)
		}
	}
}

func TestDamagedPinsDoNotLetAgentStayRoot(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	h.keepAgentRoot()
	h.write(pinFile, "", 0o644)
	before := h.pid("keylime_agent")
	d := h.deliver(Order{Installer: h.installer, Items: []Item{h.agentItem("0.2.9")}})
	if h.pid("keylime_agent") != before || len(d.Doubts) != 1 || !strings.Contains(d.Doubts[0].Reason, userDropIn) {
		t.Errorf("restarted %v, unverified %v, error %v", d.Services, d.Doubts, d.Err)
	}
}

func TestUnreadablePinsStay(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newTestHost(t)
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	h.keepAgentRoot() // so that the pins cannot be written again
	want := h.read(pinFile)
	restore := nstest.FailReads(t, h.path(pinFile))
	checkEIO(t, "renewal", h.renew(h.agentItem("0.2.9")))
	restore()
	if got := h.read(pinFile); got != want {
		t.Errorf("got %q", got)
	}
}

func TestAgentThatWouldStayRootKeepsRunning(t *testing.T) {
	h := newTestHost(t)
	h.startPlainAgent(recentAgentVersionJSON)
	items := func() []Item { return []Item{h.item("registrar", keylime.Registrar), h.agentItem("0.2.9")} }
	h.keepAgentRoot()
	for _, isRollback := range []bool{false, false, true} {
		d := h.deliver(Order{Installer: h.installer, Items: items(), Back: isRollback})
		must.OK(t, d.Err)
		if len(d.Services) != 1 || d.Services[0] != keylime.Registrar || len(d.Doubts) != 1 || !strings.Contains(d.Doubts[0].Reason, userDropIn) {
			t.Errorf("restarted %v, unverified %v", d.Services, d.Doubts)
		}
	}
	if stale := must.Get(h.installer.ProbeServices(t.Context(), items()))(t).Stale; len(stale) > 0 {
		t.Errorf("%v would be renewed in vain", stale)
	}
	result := must.Get(h.installer.Uninstall(t.Context(), items()))(t)
	if len(result.Restarted) > 0 || !strings.Contains(strings.Join(result.Warnings, " "), userDropIn) {
		t.Errorf("the uninstallation has restarted %v, with the warnings %v", result.Restarted, result.Warnings)
	}
}

// writeDropInOfEarlierBuild installs a Keylime agent whose drop-in lacks the payload settings.
func (h *testHost) writeDropInOfEarlierBuild() {
	h.t.Helper()
	must.OK(h.t, h.renew(h.agentItem("0.2.9")))
	earlier, _, found := strings.Cut(h.read(agentDropIn), "payload_script = \"\"\n")
	if !found {
		h.t.Fatalf("payload scripts are on:\n%s", earlier)
	}
	h.write(agentDropIn, earlier, 0o440)
}

func TestPayloadSettingsWaitForNextRenewal(t *testing.T) {
	h := newAttestedHost(t, "")
	h.writeDropInOfEarlierBuild()
	if names := must.Get(h.installer.LackingAttestation(t.Context(), []Item{h.agentItem("0.2.9")}))(t); len(names) > 0 {
		t.Errorf("an upgrade would restart %v", names)
	}
	h.writeDropInOfEarlierBuild()
}

func TestPayloadSettingsLeaveReadOnlyDropInAlone(t *testing.T) {
	for _, hasSettings := range []bool{false, true} {
		h := newAttestedHost(t, "")
		h.writeDropInOfEarlierBuild()
		if hasSettings {
			must.OK(t, h.renew(h.agentItem("0.2.9")))
		}
		nstest.Run(t, "chattr", "+i", h.path(agentDropIn))
		err := h.renew(h.agentItem("0.2.9"))
		profile, _ := keylime.Find(keylime.Agent)
		_, reported := h.installer.Attestation.PayloadSettings(h.installer.Root, profile, nil)
		nstest.Run(t, "chattr", "-i", h.path(agentDropIn))
		must.OK(t, err)
		if errors.Is(reported, keylime.ErrPayloadsStayOn) == hasSettings {
			t.Errorf("the drop-in has the settings: %t, but got %v", hasSettings, reported)
		}
	}
}

func TestRootKeepsKeyOfTenantInContainer(t *testing.T) {
	for script, want := range map[string]int{
		"../dist/keylime/podman/keylime_tenant.sh": 0, "../dist/keylime/compose/keylime_tenant.sh": 0, "../dist/keylime/check-files.sh": serviceUID,
	} {
		h := newTestHost(t)
		must.OK(t, h.renew(h.item("tenant", keylime.Tenant)))
		h.write("usr/local/bin/keylime_tenant", string(must.Get(os.ReadFile(script))(t)), 0o755)
		must.OK(t, h.renew(h.item("tenant", keylime.Tenant)))
		if _, uid := h.modeAndOwner(keylimeLiveDir + "/tenant.key"); uid != want {
			t.Errorf("with %s, the key belongs to %d", script, uid)
		}
	}
}
