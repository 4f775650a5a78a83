// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os/exec"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

const recentAgentVersionJSON = `{"code":200,"status":"Success","results":{"supported_version":"2.2","supported_versions":["2.1","2.2","2.5"]}}`

func (h *testHost) agentItem(version string) Item {
	item := h.item("agent", keylime.Agent)
	item.AgentVersion = version
	return item
}

// startPlainAgent starts a fake Keylime agent that does not use mTLS yet. The agent returns
// response for /version.
func (h *testHost) startPlainAgent(response string) {
	h.t.Helper()
	address := h.agentItem("").Service.Probe
	command := exec.Command(h.fakeProgram("keylime_agent"), "-listen", address, "-plain", response)
	must.OK(h.t, command.Start())
	h.t.Cleanup(func() {
		_ = command.Process.Kill() // the installation may already have stopped the fake agent
		_ = command.Wait()
	})
	h.waitForListener(address)
}

func TestECKeyIsRejectedForOldOrUnknownAgent(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ versionResponse, configuredVersion string }{
		"nothing known":           {"", ""},
		"old by configuration":    {"", "0.2.8"},
		"no version":              {"", "latest"},
		"pre-release":             {"", "0.2.9~rc1"},
		"old by its answer":       {`{"results":{"supported_version":"2.2"}}`, "0.2.9"},
		"older by its answer":     {`{"results":{"supported_version":"1.0"}}`, ""},
		"not a Keylime answer":    {`[1,2]`, ""},
		"strange version":         {`{"results":{"supported_version":"two"}}`, ""},
		"answer without versions": {`{"results":{}}`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			if tc.versionResponse != "" {
				h.startPlainAgent(tc.versionResponse)
			}
			err := h.renew(h.agentItem(tc.configuredVersion))
			if err == nil || (tc.configuredVersion != "latest" && !errors.Is(err, keylime.ErrOldAgent)) {
				t.Fatalf("got %v", err)
			}
			t.Log(err)
			if errors.Is(err, keylime.ErrOldAgent) && !strings.Contains(errhint.Of(err), "0.2.9") {
				t.Errorf("hint: %q", errhint.Of(err))
			}
			if left := h.snapshot("var/lib/omen-agent/keylime"); len(left) != 1 {
				t.Errorf("written: %v", left)
			}
		})
	}
}

func TestECKeyIsAcceptedForRecentAgent(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ versionResponse, configuredVersion string }{
		"by configuration":                 {"", "0.2.9"},
		"by its list":                      {recentAgentVersionJSON, ""},
		"by its version":                   {`{"results":{"supported_version":"2.5"}}`, ""},
		"response overrides configuration": {recentAgentVersionJSON, "0.2.8"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			if tc.versionResponse != "" {
				h.startPlainAgent(tc.versionResponse)
			}
			must.OK(t, h.renew(h.agentItem(tc.configuredVersion)))
			if h.servedSerial(keylime.Agent) != h.installedSerial("agent") {
				t.Error("the new certificate is not served")
			}
			must.OK(t, h.renew(h.agentItem(""))) // the version is not checked again once mTLS is enabled
		})
	}
}

func TestRSAKeyIsAcceptedForOldAgent(t *testing.T) {
	h := newTestHost(t)
	item := h.agentItem("0.2.8")
	item.Chain, item.Key = h.ca.Issue(t, testca.LeafOptions{Name: "agent.keylime.test", Usages: testca.ServerUsage(), Key: testca.NewRSAKey(t)})
	must.OK(t, h.renew(item))
	if err := h.renew(h.agentItem("0.2.8")); !errors.Is(err, keylime.ErrOldAgent) {
		t.Errorf("EC after RSA: got %v", err)
	}
}

// The agent's version must be checked even if the operator had installed an EC certificate
// manually. That certificate does not prove that the agent supports EC keys.
func TestAgentVersionCheckedDespiteExistingECKey(t *testing.T) {
	h := newTestHost(t)
	chain, key := h.ca.Issue(t, testca.LeafOptions{Name: "agent.keylime.test", Usages: testca.ServerUsage()})
	h.write("etc/keylime/certs/agent.crt", string(chain), 0o644)
	h.write("etc/keylime/certs/agent.key", string(key), 0o600)
	before := h.dirContents("etc/keylime/certs")
	if err := h.renew(h.agentItem("")); !errors.Is(err, keylime.ErrOldAgent) {
		t.Errorf("got %v", err)
	}
	if got := h.dirContents("etc/keylime/certs"); len(got) != len(before) || got["/agent.crt"] != string(chain) {
		t.Error("the directory was modified")
	}
}

func TestAgentKeyIsOwnedByRunAsUser(t *testing.T) {
	h := newTestHost(t)
	h.write("etc/keylime/agent.conf", "[agent]\nrun_as = \"keylime:tss\"\n", 0o440)
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	if mode, uid := h.modeAndOwner(keylimeLiveDir + "/agent.key"); mode != 0o600 || uid != serviceUID {
		t.Errorf("key: %o of %d", mode, uid)
	}
	h = newTestHost(t) // the first host has pinned run_as
	h.write("etc/keylime/agent.conf.d/001-run_as.conf", "[agent]\nrun_as = \"gone:tss\"\n", 0o440)
	if err := h.renew(h.agentItem("0.2.9")); !errors.Is(err, ErrMissingUser) {
		t.Errorf("got %v", err)
	}
	h.write("etc/keylime/agent.conf.d/001-run_as.conf", "[agent\n", 0o440)
	if err := h.renew(h.agentItem("0.2.9")); err == nil || !strings.Contains(err.Error(), "001-run_as.conf") {
		t.Errorf("got %v", err)
	}
}
