// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// shown returns what the omen command shows for the host auth.
func (c *controllerEnv) shown() *keylimestatus.Attestation {
	c.t.Helper()
	state := c.fleetState()
	return keylimestatus.NewAttestations(&state).ForHost("auth", true)
}

// waitUntilShown polls until the host auth has the given state text, and a problem that contains
// problem. If problem is empty, the host must have none.
func (c *controllerEnv) waitUntilShown(state, problem string) {
	c.t.Helper()
	wait.ForSuccess(c.t, 2*time.Minute, func(context.Context) error {
		c.poll(1)
		if a := c.shown(); a.String() != state || !strings.Contains(a.Detail, problem) || problem == "" && a.Detail != "" {
			return fmt.Errorf("shown as %s: %s", a, a.Detail)
		}
		return nil
	})
}

func (c *controllerEnv) killVerifier() {
	c.t.Helper()
	pid := strings.TrimSpace(string(must.Get(c.Spire.ReadFile("/run/omen-agent/verifier.pid"))(c.t)))
	must.Get(c.Spire.MustRun(c.ctx, "kill", "-KILL", "--", "-"+pid))(c.t)
}

// applyPolicy writes the settings with which "omen apply" changes a policy or corrects drift.
func (c *controllerEnv) applyPolicy(name string) {
	c.t.Helper()
	c.writeAuthEndpoint("host/auth/keylime", map[string]any{"policy": name, "address": testnet.AuthIP, "replace_policy": true})
}

const (
	attestedWithBase   = `attested by Keylime (policy "base")`
	attestedWithStrict = `attested by Keylime (policy "strict")`
	attestedIdentity   = "attested by Keylime (identity only)"
)

func TestEnforcedPolicyIsReported(t *testing.T) {
	c := newAttestedEnv(t)
	c.waitUntilShown(attestedWithBase, "")
	c.storePolicy("strict")

	t.Log("the verifier's database is restored from before a policy change")
	c.runSQL(c.ctx, t, verifierDatabase, "vacuum into '/run/backup.sqlite'")
	c.applyPolicy("strict")
	c.waitUntilShown(attestedWithStrict, "")
	c.killVerifier()
	must.Get(c.Spire.MustRun(c.ctx, "sh", "-c", `rm -f "$0"-* && cat /run/backup.sqlite >"$0"`, verifierDatabase))(t)
	c.renew(c.ctx, t, c.Spire)
	c.waitUntilShown(attestedWithBase, "a database was restored")
	checkContains(t, c.poll(1), "auth (changed in the verifier)")
	c.applyPolicy("strict")
	c.waitUntilShown(attestedWithStrict, "")

	t.Log("a manual update drops the policy")
	must.Get(c.runTenant(c.ctx, "update", "-t", testnet.AuthIP))(t)
	c.waitUntilShown(attestedIdentity, "updated by hand")
	c.applyPolicy("strict")
	c.waitUntilShown(attestedWithStrict, "")

	t.Log("the registration is deleted, so a new policy cannot be applied until a renewal")
	c.unregister(testnet.AgentUUID)
	c.applyPolicy("base")
	c.waitUntilShown(attestedWithStrict, "registration was deleted")
	checkContains(t, c.poll(4), "auth (not registered)")
	c.renew(c.ctx, t, c.Auth)
	c.waitUntilShown(attestedWithBase, "")

	t.Log("correcting drift does not clear a violation, even if the verifier has lost it")
	c.violatePolicy()
	c.applyPolicy("base")
	c.waitForState("auth", "failing")
	c.removeAgents(c.ctx, t, testnet.AgentUUID)
	c.poll(3)
	c.waitUntilShown("deleted", "after it had failed attestation")
}

func TestQuoteWithoutIMAPCRIsRejected(t *testing.T) {
	c := newAttestedEnv(t)
	restartWith := func(sql string) {
		c.killVerifier()
		c.runSQL(c.ctx, t, verifierDatabase, sql)
		c.renew(c.ctx, t, c.Spire)
	}
	t.Log("an earlier omen-agent has added the host")
	restartWith(`update verifiermain set tpm_policy = replace(tpm_policy, '\"10\":[],', '')`)
	c.waitUntilShown(attestedWithBase, "accepts a quote without PCR 10")
	c.applyPolicy("base")
	c.waitUntilShown(attestedWithBase, "")

	t.Log("the Keylime agent quotes only the PCRs in the mask, so it now leaves out PCR 10")
	restartWith(`update verifiermain set tpm_policy = replace(tpm_policy, '0x400', '0x0')`)
	c.waitUntilShown("failing", "missing_pcrs")
}

func TestProblemsRaiseAlarmsWithoutQuarantine(t *testing.T) {
	ctx, env := newTestEnv(t, "", 10*time.Minute)
	must.OK(t, env.agent.Measure("/usr/lib/modules/6.1.0/kernel/fs/ext4/ext4.ko"))
	env.renew(ctx, t, env.Auth)
	env.addPolicyRule(ctx, t, controllerPolicyRule)
	c := &controllerEnv{testEnv: env, poller: env.startPoller(ctx, t), ctx: ctx}
	c.applyPolicy("")
	c.waitUntilShown(attestedIdentity, "")
	checkEqual(t, c.poll(1), "")

	t.Log("the host has a runtime policy, but measures only kernel modules")
	c.attestWithBasePolicy(testnet.AuthIP)
	c.waitUntilShown(`attested by Keylime (identity only, despite policy "base")`, "lists no programs")
	checkEqual(t, c.poll(1), "warning attestation: Keylime does not attest auth (measures no programs)")

	t.Log("the host runs an unknown file")
	c.violatePolicy()
	checkEqual(t, c.poll(1), "warning attestation: Keylime does not attest auth (failing)")
	checkContains(t, c.runCheckHint(), `unlisted  "/tmp/miner"`)

	t.Log("the host runs a changed file")
	digest := sha256.Sum256([]byte("the content of /tmp/miner"))
	policy := strings.Replace(string(must.Get(c.agent.RuntimePolicy())(t)), hex.EncodeToString(digest[:]), strings.Repeat("a", 64), 1)
	must.OK(t, c.Spire.StoreRuntimePolicy(ctx, "outdated", []byte(policy)))
	c.setAttestConfig("outdated", testnet.AuthIP, true)
	c.waitUntilShown("failing", "runtime_policy_hash")
	checkContains(t, c.runCheckHint(), `changed  "/tmp/miner"`)
	c.poll(5)
	c.checkHostState("auth", "active")
}

// runCheckHint runs the hint's command with the agent's UUID, because the host has no operator's token.
func (c *controllerEnv) runCheckHint() string {
	c.t.Helper()
	command := strings.TrimSuffix(c.shown().Command, "auth") + testnet.AgentUUID
	result := must.Get(c.Spire.Run(c.ctx, "sh", "-c", c.Network.Tools.Bin+"/"+command))(c.t)
	return result.Stdout + result.Stderr
}

func TestNewPolicyStopsAtFailingHost(t *testing.T) {
	c := newAttestedEnv(t)
	c.storePolicy("strict")
	c.enrolAndRegister(c.ctx, t, "first")
	c.agentMetadata["first"] = strings.Replace(c.agentMetadata["first"], "}", `, "policy": "strict"}`, 1)
	c.failAgents(c.ctx, t, "first")
	c.runSQL(c.ctx, t, verifierDatabase, `update verifiermain set tpm_policy = (select tpm_policy from verifiermain where agent_id != 'first')`)
	c.waitForState("first", "failing")

	c.applyPolicy("strict")
	c.poll(3)
	c.waitUntilShown(attestedWithBase, `the rollout of the policy "strict" has stopped, because first fails it`)
	c.removeAgents(c.ctx, t, "first")
	c.waitUntilShown(attestedWithStrict, "")
}
