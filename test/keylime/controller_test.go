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

const controllerRule = `path "auth/tpm/keylime" { capabilities = ["read", "update"] }`

// controlled is a lab in which spire runs the Keylime controller, with quarantine = true.
type controlled struct {
	*lab
	*poller
	ctx context.Context //nolint:containedctx // it is the test's
}

// newControlled returns a lab whose agent has registered and has measured /usr/bin/true.
func newControlled(t *testing.T) *controlled {
	t.Helper()
	ctx, l := newLab(t, "max_retries = 3\n", 15*time.Minute) // 14 s, which a restart of the agent survives
	must.OK(t, l.agent.Measure("/usr/bin/true"))
	l.renew(ctx, t, l.Auth)
	l.mayQuarantine(ctx, t)
	l.allow(ctx, t, controllerRule)
	l.turnOn(t, "")
	return &controlled{lab: l, poller: l.startPoller(ctx, t), ctx: ctx}
}

func (c *controlled) fleet() (fleet keylimestate.Fleet) {
	c.t.Helper()
	secret := must.Get(must.Get(c.World.Bao.Admin(c.ctx))(c.t).Logical().ReadWithContext(c.ctx, "auth/tpm/keylime"))(c.t)
	must.OK(c.t, json.Unmarshal(must.Get(json.Marshal(secret.Data))(c.t), &fleet))
	return fleet
}

func (c *controlled) record(host string) keylimestate.Record {
	c.t.Helper()
	for _, h := range c.fleet().Hosts {
		if h.Name == host {
			return h.Record
		}
	}
	return keylimestate.Record{}
}

// reaches polls until a host has this state and cause, which are separated by a space.
func (c *controlled) reaches(host, wanted string) keylimestate.Record {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, 90*time.Second)
	defer cancel()
	var record keylimestate.Record
	must.OK(c.t, wait.Poll(ctx, func(context.Context) error {
		c.polls(1)
		record = c.record(host)
		if got := strings.TrimSpace(fmt.Sprint(record.Status.State, " ", record.Status.Cause)); got != wanted {
			return fmt.Errorf("%s is not %q: %+v", host, wanted, record.Status)
		}
		return nil
	}))
	return record
}

func (c *controlled) write(path string, fields map[string]any) {
	c.t.Helper()
	must.Get(c.World.Bao.Write(c.ctx, "auth/tpm/"+path, fields))(c.t)
}

// attest writes the settings of auth, as omen apply does.
func (c *controlled) attest(policy, address string, reset bool) {
	c.t.Helper()
	c.write("host/auth/keylime", map[string]any{"policy": policy, "address": address, "reset": reset})
}

// verifierHas returns the verifier's agents and policies, without what changes with each quote.
func (c *controlled) verifierHas() string {
	c.t.Helper()
	var agents map[string]struct {
		IP        string `json:"ip"`
		Metadata  string `json:"meta_data"`
		TPMPolicy string `json:"tpm_policy"`
	}
	var policies map[string][]string
	c.call(c.ctx, c.t, http.MethodGet, verifier+"?bulk=True", nil, &agents)
	c.call(c.ctx, c.t, http.MethodGet, strings.Replace(verifier, "agents", "allowlists", 1), nil, &policies)
	return fmt.Sprint(agents, policies)
}

func (c *controlled) violate() {
	c.t.Helper()
	must.OK(c.t, c.agent.Measure("/tmp/miner"))
	c.await(c.ctx, c.t, time.Minute, func(w watched) bool { return w.State == stateInvalid })
}

// reboot reboots auth into the state that the runtime policy allows, and waits until its agent has registered.
func (c *controlled) reboot() {
	c.t.Helper()
	must.OK(c.t, c.agent.Reboot(c.ctx))
	must.OK(c.t, c.agent.Measure("/usr/bin/true"))
	must.OK(c.t, wait.Poll(c.ctx, func(ctx context.Context) error {
		_, err := c.World.Served(ctx, testnet.AuthIP+":9002")
		return err
	}))
}

// takeOverUUID registers a new host, node3, under the UUID of auth's agent.
func (c *controlled) takeOverUUID() {
	c.t.Helper()
	node3 := tpmsim.Start(c.t)
	c.write("host/node3", map[string]any{"tpm_ids": idOf(c.t, node3), "roles": testnet.AgentRole})
	c.unregister(testnet.AgentUUID)
	c.register(c.ctx, c.t, testnet.AgentUUID, node3, true)
}

func (c *controlled) unregister(uuid string) {
	c.t.Helper()
	c.call(c.ctx, c.t, http.MethodDelete, registrar+uuid, nil, nil)
}

func (c *controlled) wantHostState(host, state string) {
	c.t.Helper()
	if got := c.stateOf(c.ctx, c.t, host); !strings.HasPrefix(got, state) {
		c.t.Fatalf("%s is %s, want %s", host, got, state)
	}
}

func TestAgentAddedByHand(t *testing.T) {
	c := newControlled(t)
	c.reaches("auth", "not-added")
	const pcr = `{"15": ["0000000000000000000000000000000000000000000000000000000000000000"]}`
	must.Get(c.tenant(c.ctx, "add", "-t", testnet.AuthIP, "--runtime-policy", c.runtimePolicy(t), "--tpm_policy", pcr))(t)
	byHand := c.verifierHas()
	if binding := c.reaches("auth", "attested").Binding; binding.Managed {
		t.Errorf("binding %+v", binding)
	}

	t.Log("its UUID changes hands, and it violates its policy")
	c.takeOverUUID()
	c.reaches("auth", "unknown unverified")
	c.reaches("node3", "not-added uuid-taken")
	c.violate()
	want(t, c.polls(5), "warning quarantine: Keylime fails agent "+testnet.AgentUUID+", but its TPM is not known")
	c.wantHostState("node3", "active")
	c.wantHostState("auth", "active")

	t.Log("with its registration back, attest does not clear its verdict")
	c.unregister(testnet.AgentUUID)
	c.reboot()
	c.attest("", testnet.AuthIP, false)
	c.reaches("auth", "failing")
	c.until("Keylime fails auth, which is quarantined")
	wantExactly(t, c.verifierHas(), byHand)

	t.Log("enabling the host adds the agent again, with its policies")
	c.write("host/auth/enable", nil)
	kept := c.reaches("auth", "attested").Binding.Kept
	want(t, c.verifierHas(), "omen_keys", kept.Runtime, `"15":["0000`, `"mask":"0x8400"`)
	wantExactly(t, c.polls(5), "")

	t.Log("now the verifier's record names the TPM, so the right host is quarantined")
	c.unregister(testnet.AgentUUID)
	c.register(c.ctx, t, testnet.AgentUUID, tpmsim.Start(t), true)
	c.violate()
	c.until("Keylime fails auth, which is quarantined")
	c.wantHostState("node3", "active")
}

func TestBadInputChangesNothing(t *testing.T) {
	c := newControlled(t)
	empty := c.verifierHas()
	for _, row := range []struct{ policy, address, state, detail string }{
		{"typo", testnet.AuthIP, "not-added no-policy", `the verifier has no runtime policy "typo"`},
		{"", testnet.SpireIP, "not-added address", `the registrar has the address "` + testnet.AuthIP + `"`},
		{"", "", "not-added mode", "the verifier runs in pull mode"},
	} {
		c.attest(row.policy, row.address, true)
		want(t, c.reaches("auth", row.state).Status.Detail, row.detail)
		wantExactly(t, c.verifierHas(), empty)
	}

	t.Log("an unknown machine, and a client that only knows the endorsement key of auth")
	stranger := tpmsim.Start(t)
	c.register(c.ctx, t, "stranger", stranger, true)
	c.register(c.ctx, t, "liar", c.Auth.TPM, false)
	c.polls(1)
	if unknown := c.fleet().Unknown; len(unknown) != 1 || unknown[0].UUID != "stranger" || string(unknown[0].TPMID) != idOf(t, stranger) {
		t.Errorf("unknown machines: %+v", unknown)
	}

	t.Log("a second registration with the host's TPM")
	c.register(c.ctx, t, "second", c.Auth.TPM, true)
	c.attest("", testnet.AuthIP, true)
	c.reaches("auth", "duplicate")
	want(t, c.polls(3), "warning duplicate-agent: a second Keylime agent has registered with the TPM of auth")
	wantExactly(t, c.verifierHas(), empty)
	c.unregister("second")
	c.reaches("auth", "attested")

	t.Log("the verifier is down")
	pid := strings.TrimSpace(string(must.Get(c.Spire.ReadFile("/run/omen-agent/verifier.pid"))(t)))
	must.Get(c.Spire.Must(c.ctx, "kill", "-KILL", "--", "-"+pid))(t)
	c.polls(1)
	if poll := c.fleet().Poll; poll.Current() || !strings.Contains(poll.Error, "cannot read the verifier") {
		t.Errorf("poll %+v", poll)
	}
}

func TestAgentLifecycle(t *testing.T) {
	c := newControlled(t)
	must.OK(t, c.Spire.StoreRuntimePolicy(c.ctx, "base", must.Get(c.agent.RuntimePolicy())(t)))
	c.attest("base", testnet.AuthIP, false)
	c.reaches("auth", "attested")

	t.Log("the verifier gives up, and the agent comes back")
	must.OK(t, c.agent.Stop(c.ctx))
	c.reaches("auth", "given-up unreachable")
	must.OK(t, c.agent.Start(c.ctx))
	c.poller = c.startPoller(c.ctx, t) // a restarted controller needs nothing but OpenBao
	c.reaches("auth", "attested")
	c.wantHostState("auth", "active")

	t.Log("the verifier still records a violation, which it would not after a reactivation")
	c.violate()
	c.reaches("auth", "failing")

	t.Log("an operator reactivates the agent, whose second failure leaves a state that a plain delete does not end")
	c.reboot()
	c.call(c.ctx, t, http.MethodPut, verifier+testnet.AgentUUID+"/reactivate", nil, nil)
	c.reaches("auth", "attested")
	must.OK(t, c.agent.Measure("/tmp/miner"))
	c.reaches("auth", "failing")
	c.until("Keylime fails auth, which is quarantined")
	c.reboot()
	c.write("host/auth/enable", nil)
	c.reaches("auth", "attested")

	t.Log("an operator deletes the agent")
	must.Get(c.tenant(c.ctx, "delete"))(t)
	c.reaches("auth", "deleted")
	c.attest("base", testnet.AuthIP, false)
	c.polls(3)
	c.reaches("auth", "deleted")
	c.attest("base", testnet.AuthIP, true)
	c.reaches("auth", "attested")

	t.Log("the agent loses its attestation key")
	must.OK(t, c.agent.Stop(c.ctx))
	must.Get(c.Auth.Must(c.ctx, "rm", "/var/lib/keylime/agent_data.json"))(t)
	c.unregister(testnet.AgentUUID)
	c.reboot()
	c.reaches("auth", "failing new-ak")
	want(t, c.polls(5), "but its TPM is not known: the verifier and the registrar hold different attestation keys")
	c.wantHostState("auth", "active")
	c.attest("base", testnet.AuthIP, true)
	c.reaches("auth", "attested")

	t.Log("the host is removed")
	must.Get(must.Get(c.World.Bao.Admin(c.ctx))(t).Logical().DeleteWithContext(c.ctx, "auth/tpm/host/auth"))(t)
	c.polls(1)
	var registered struct{ UUIDs []string }
	c.call(c.ctx, t, http.MethodGet, registrar, nil, &registered)
	if fleet := c.fleet(); len(fleet.Hosts)+len(fleet.Removals)+len(fleet.Unknown)+len(registered.UUIDs) > 0 {
		t.Errorf("left: %+v, %v", fleet, registered.UUIDs)
	}
	wantExactly(t, c.verifierHas(), "map[] map[runtimepolicy names:[base]]")
}
