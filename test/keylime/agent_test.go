// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package keylime_test

import (
	"context"
	"encoding/json"
	"net/url"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestKeylimeAgentSharesTPMWithOmen checks the behavior of [testnet.KeylimeAgent] that other tests
// rely on.
func TestKeylimeAgentSharesTPMWithOmen(t *testing.T) {
	ctx, env := newTestEnv(t, "", 10*time.Minute)
	must.OK(t, env.agent.Measure("/usr/bin/true"))
	must.OK(t, env.Spire.StoreRuntimePolicy(ctx, "base", must.Get(env.agent.RuntimePolicy())(t)))
	env.renew(ctx, t, env.Auth)
	must.Get(env.runTenant(ctx, "add", "-t", testnet.AuthIP, "--runtime-policy-name", "base"))(t)
	before := env.waitForAttestation(ctx, t, 0)
	env.checkIdentityQuote(ctx, t)

	env.renew(ctx, t, env.Auth) // uses the TPM between quotes, and restarts the Keylime agent
	env.waitForAttestation(ctx, t, before.Count+1)

	must.OK(t, env.agent.Measure("/tmp/miner"))
	env.waitForAgentStatus(ctx, t, time.Minute, func(s agentStatus) bool { return s.Status == "FAIL" })

	must.OK(t, env.agent.Reboot(ctx))
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		_, err := env.Network.ServedCertificate(ctx, testnet.AuthIP+":9002")
		return err
	}))
	env.checkIdentityQuote(ctx, t) // the AK must survive the reboot
	must.Get(env.runTenant(ctx, "update", "-t", testnet.AuthIP, "--runtime-policy-name", "base"))(t)
	env.waitForAttestation(ctx, t, 0)

	const dropIn = "[agent]\nuuid = \"hash_ek\"\n"
	must.OK(t, env.Auth.WriteFile("/etc/keylime/agent.conf.d/10-test.conf", []byte(dropIn), 0o644))
	env.renew(ctx, t, env.Auth)
	checkContains(t, must.Get(env.Spire.KeylimeTenant(ctx, "-c", "reglist"))(t).Stdout, must.Get(env.agent.UUIDFromEK())(t))
}

// checkIdentityQuote checks that the verifier accepts an identity quote from the Keylime agent.
func (env *testEnv) checkIdentityQuote(ctx context.Context, t *testing.T) {
	t.Helper()
	const nonce = "0123456789abcdefghij"
	tenant := must.Get(env.Spire.KeyPair("tenant"))(t)
	_, body, err := env.Network.GetWithClientCert(ctx, tenant, "https://"+testnet.AuthIP+":9002/v2.1/quotes/identity?nonce="+nonce)
	must.OK(t, err)
	var response struct{ Results struct{ Quote string } }
	must.OK(t, json.Unmarshal(body, &response))

	query := url.Values{"agent_uuid": {testnet.AgentUUID}, "nonce": {nonce}, "hash_alg": {"sha256"}, "quote": {response.Results.Quote}}
	_, body, err = env.Network.GetWithClientCert(ctx, tenant, "https://"+testnet.SpireIP+":8881/v2.1/verify/identity?"+query.Encode())
	must.OK(t, err)
	checkContains(t, string(body), `"valid": 1`)
}
