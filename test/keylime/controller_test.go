// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

const controllerPolicyRule = `path "auth/tpm/keylime" { capabilities = ["read", "update"] }`

// A controllerEnv is a testEnv in which the host spire runs the Keylime controller with quarantine
// = true.
type controllerEnv struct {
	*testEnv
	*poller
	ctx context.Context //nolint:containedctx // a controllerEnv lives for only one test
}

// newControllerEnv returns an environment whose Keylime agent has registered and has measured
// /usr/bin/true.
func newControllerEnv(t *testing.T, options ...envOption) *controllerEnv {
	t.Helper()
	// Three retries take 14 seconds, which is enough for the Keylime agent to restart.
	ctx, env := newTestEnv(t, "max_retries = 3\n", 15*time.Minute, options...)
	must.OK(t, env.agent.Measure("/usr/bin/true"))
	env.renew(ctx, t, env.Auth)
	env.allowQuarantine(ctx, t)
	env.addPolicyRule(ctx, t, controllerPolicyRule)
	env.enableQuarantine(t, "")
	return &controllerEnv{testEnv: env, poller: env.startPoller(ctx, t), ctx: ctx}
}

func (c *controllerEnv) fleetState() (fleet keylimestate.Fleet) {
	c.t.Helper()
	secret := must.Get(must.Get(c.Network.Bao.AdminClient(c.ctx))(c.t).Logical().ReadWithContext(c.ctx, "auth/tpm/keylime"))(c.t)
	must.OK(c.t, json.Unmarshal(must.Get(json.Marshal(secret.Data))(c.t), &fleet))
	return fleet
}

func (c *controllerEnv) hostRecord(host string) keylimestate.Record {
	c.t.Helper()
	for _, h := range c.fleetState().Hosts {
		if h.Name == host {
			return h.Record
		}
	}
	return keylimestate.Record{}
}

// waitForState runs the controller until the given host reaches the wanted state, and returns the
// host's record. want is a state name, optionally followed by a space and a cause.
func (c *controllerEnv) waitForState(host, want string) keylimestate.Record {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, 90*time.Second)
	defer cancel()
	var record keylimestate.Record
	must.OK(c.t, wait.Poll(ctx, func(context.Context) error {
		c.poll(1)
		record = c.hostRecord(host)
		if got := strings.TrimSpace(fmt.Sprint(record.Status.State, " ", record.Status.Cause)); got != want {
			return fmt.Errorf("%s is not %q: %+v", host, want, record.Status)
		}
		return nil
	}))
	return record
}

func (c *controllerEnv) writeAuthEndpoint(path string, fields map[string]any) {
	c.t.Helper()
	must.Get(c.Network.Bao.Write(c.ctx, "auth/tpm/"+path, fields))(c.t)
}

// setAttestConfig writes the Keylime settings of the host auth to OpenBao, as "omen apply" does.
func (c *controllerEnv) setAttestConfig(policy, address string, reset bool) {
	c.t.Helper()
	c.writeAuthEndpoint("host/auth/keylime", map[string]any{"policy": policy, "address": address, "reset": reset})
}

// verifierSnapshot returns the verifier's agents and policies as a string, without the fields that
// change with each quote.
func (c *controllerEnv) verifierSnapshot() string {
	c.t.Helper()
	var agents map[string]struct {
		IP        string `json:"ip"`
		Metadata  string `json:"meta_data"`
		TPMPolicy string `json:"tpm_policy"`
	}
	var policies map[string][]string
	c.callKeylime(c.ctx, c.t, http.MethodGet, verifierAgentsURL+"?bulk=True", nil, &agents)
	c.callKeylime(c.ctx, c.t, http.MethodGet, strings.Replace(verifierAgentsURL, "agents", "allowlists", 1), nil, &policies)
	return fmt.Sprint(agents, policies)
}

func (c *controllerEnv) violatePolicy() {
	c.t.Helper()
	must.OK(c.t, c.agent.Measure("/tmp/miner"))
	c.waitForAgentStatus(c.ctx, c.t, time.Minute, func(s agentStatus) bool { return s.State == stateInvalidQuote })
}

// reboot reboots the host auth into a state that the runtime policy allows, and waits until its
// Keylime agent has registered.
func (c *controllerEnv) reboot() {
	c.t.Helper()
	must.OK(c.t, c.agent.Reboot(c.ctx))
	must.OK(c.t, c.agent.Measure("/usr/bin/true"))
	c.waitForAgentPort()
}

func (c *controllerEnv) waitForAgentPort() {
	c.t.Helper()
	must.OK(c.t, wait.Poll(c.ctx, func(ctx context.Context) error {
		_, err := c.Network.ServedCertificate(ctx, testnet.AuthIP+":9002")
		return err
	}))
}

// takeOverUUID enrols a new host, node3, and registers its TPM under the UUID of the Keylime agent
// on host auth.
func (c *controllerEnv) takeOverUUID() {
	c.t.Helper()
	node3 := tpmsim.Start(c.t)
	c.writeAuthEndpoint("host/node3", map[string]any{"tpm_ids": tpmID(c.t, node3), "roles": testnet.AgentRole})
	c.unregister(testnet.AgentUUID)
	c.register(c.ctx, c.t, testnet.AgentUUID, node3, true)
}

func (c *controllerEnv) unregister(uuid string) {
	c.t.Helper()
	c.callKeylime(c.ctx, c.t, http.MethodDelete, registrarAgentsURL+uuid, nil, nil)
}

func (c *controllerEnv) checkHostState(host, state string) {
	c.t.Helper()
	if got := c.hostState(c.ctx, c.t, host); !strings.HasPrefix(got, state) {
		c.t.Fatalf("%s is %s, want %s", host, got, state)
	}
}

func TestControllerHandlesManuallyAddedAgent(t *testing.T) {
	c := newControllerEnv(t)
	c.waitForState("auth", "not-added")
	const pcr = `{"15": ["0000000000000000000000000000000000000000000000000000000000000000"]}`
	must.Get(c.runTenant(c.ctx, "add", "-t", testnet.AuthIP, "--runtime-policy", c.writeRuntimePolicy(t), "--tpm_policy", pcr))(t)
	original := c.verifierSnapshot()
	if binding := c.waitForState("auth", "attested").Binding; binding.Managed {
		t.Errorf("binding %+v", binding)
	}

	t.Log("another host takes over the agent's UUID, and the agent violates its policy")
	c.takeOverUUID()
	c.waitForState("auth", "unknown unverified")
	c.waitForState("node3", "not-added uuid-taken")
	c.violatePolicy()
	checkContains(t, c.poll(5), "warning quarantine: Keylime fails agent "+testnet.AgentUUID+", but its TPM is not known")
	c.checkHostState("node3", "active")
	c.checkHostState("auth", "active")

	t.Log("after the agent registers again, configuring attestation does not clear its verdict")
	c.unregister(testnet.AgentUUID)
	c.reboot()
	c.setAttestConfig("", testnet.AuthIP, false)
	c.waitForState("auth", "failing")
	c.pollUntilAlarm("Keylime fails auth, which is quarantined")
	checkEqual(t, c.verifierSnapshot(), original)

	t.Log("enabling the host adds the agent again, with its policies")
	c.writeAuthEndpoint("host/auth/enable", nil)
	savedPolicies := c.waitForState("auth", "attested").Binding.ManualPolicies
	checkContains(t, c.verifierSnapshot(), "omen_keys", savedPolicies.Runtime, `"15":["0000`, `"mask":"0x8400"`)
	checkEqual(t, c.poll(5), "")

	t.Log("now the verifier's record names the TPM, so the right host is quarantined")
	c.unregister(testnet.AgentUUID)
	c.register(c.ctx, t, testnet.AgentUUID, tpmsim.Start(t), true)
	c.violatePolicy()
	c.pollUntilAlarm("Keylime fails auth, which is quarantined")
	c.checkHostState("node3", "active")
}

func TestControllerLeavesVerifierUnchangedOnBadInput(t *testing.T) {
	c := newControllerEnv(t)
	emptySnapshot := c.verifierSnapshot()
	for _, tc := range []struct{ policy, address, state, detail string }{
		{"typo", testnet.AuthIP, "not-added no-policy", `the verifier has no runtime policy "typo"`},
		{"", testnet.SpireIP, "not-added address", `the registrar has the address "` + testnet.AuthIP + `"`},
		{"", "", "not-added mode", "the verifier runs in pull mode"},
	} {
		c.setAttestConfig(tc.policy, tc.address, true)
		checkContains(t, c.waitForState("auth", tc.state).Status.Detail, tc.detail)
		checkEqual(t, c.verifierSnapshot(), emptySnapshot)
	}

	t.Log("an unknown machine, and a client that only knows the endorsement key of auth")
	unknownTPM := tpmsim.Start(t)
	c.register(c.ctx, t, "stranger", unknownTPM, true)
	c.register(c.ctx, t, "liar", c.Auth.TPM, false)
	c.poll(1)
	if unknown := c.fleetState().Unknown; len(unknown) != 1 || unknown[0].UUID != "stranger" || string(unknown[0].TPMID) != tpmID(t, unknownTPM) {
		t.Errorf("unknown machines: %+v", unknown)
	}

	t.Log("a second registration with the host's TPM")
	c.register(c.ctx, t, "second", c.Auth.TPM, true)
	c.setAttestConfig("", testnet.AuthIP, true)
	c.waitForState("auth", "duplicate")
	checkContains(t, c.poll(3), "warning duplicate-agent: a second Keylime agent has registered with the TPM of auth")
	checkEqual(t, c.verifierSnapshot(), emptySnapshot)
	c.unregister("second")
	c.waitForState("auth", "attested")

	t.Log("the verifier is down")
	c.killVerifier()
	c.poll(1)
	if poll := c.fleetState().Poll; poll.IsCurrent() || !strings.Contains(poll.Error, "cannot read the verifier") {
		t.Errorf("poll %+v", poll)
	}
}

func TestControllerManagesAgentLifecycle(t *testing.T) {
	c := newControllerEnv(t)
	must.OK(t, c.Spire.StoreRuntimePolicy(c.ctx, "base", must.Get(c.agent.RuntimePolicy())(t)))
	c.setAttestConfig("base", testnet.AuthIP, false)
	c.waitForState("auth", "attested")

	t.Log("the verifier gives up on the agent, and the agent restarts")
	must.OK(t, c.agent.Stop(c.ctx))
	c.waitForState("auth", "given-up unreachable")
	must.OK(t, c.agent.Start(c.ctx))
	// Restart the controller, to check that it needs no state other than what is in OpenBao.
	c.poller = c.startPoller(c.ctx, t)
	c.waitForState("auth", "attested")
	c.checkHostState("auth", "active")

	t.Log("the verifier still records a violation")
	c.violatePolicy()
	c.waitForState("auth", "failing")

	t.Log("an operator reactivates the agent, and it fails again")
	c.reboot()
	c.callKeylime(c.ctx, t, http.MethodPut, verifierAgentsURL+testnet.AgentUUID+"/reactivate", nil, nil)
	c.waitForAttestation(c.ctx, t, 0)
	c.waitForState("auth", "attested")
	must.OK(t, c.agent.Measure("/tmp/miner"))
	c.waitForState("auth", "failing")
	c.pollUntilAlarm("Keylime fails auth, which is quarantined")
	c.reboot()
	c.writeAuthEndpoint("host/auth/enable", nil)
	c.waitForState("auth", "attested")

	t.Log("an operator deletes the agent")
	must.Get(c.runTenant(c.ctx, "delete"))(t)
	c.waitForState("auth", "deleted")
	checkContains(t, c.poll(3), "auth (deleted)")
	c.setAttestConfig("base", testnet.AuthIP, false)
	c.waitForState("auth", "attested")

	t.Log("the agent loses its attestation key")
	must.OK(t, c.agent.Stop(c.ctx))
	must.Get(c.Auth.MustRun(c.ctx, "rm", "/var/lib/keylime/agent_data.json"))(t)
	c.unregister(testnet.AgentUUID)
	c.reboot()
	c.waitForState("auth", "failing new-ak")
	checkContains(t, c.poll(5), "Keylime does not attest auth (failing)")
	c.checkHostState("auth", "active")
	c.setAttestConfig("base", testnet.AuthIP, true)
	c.waitForState("auth", "attested")

	t.Log("the host is removed")
	must.Get(must.Get(c.Network.Bao.AdminClient(c.ctx))(t).Logical().DeleteWithContext(c.ctx, "auth/tpm/host/auth"))(t)
	c.poll(1)
	var registered struct{ UUIDs []string }
	c.callKeylime(c.ctx, t, http.MethodGet, registrarAgentsURL, nil, &registered)
	if fleet := c.fleetState(); len(fleet.Hosts)+len(fleet.Removals)+len(fleet.Unknown)+len(registered.UUIDs) > 0 {
		t.Errorf("state remains after the host was removed: %+v, %v", fleet, registered.UUIDs)
	}
	checkEqual(t, c.verifierSnapshot(), "map[] map[runtimepolicy names:[base]]")
}
