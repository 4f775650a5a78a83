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

// TestAgentSharesTPM checks the properties of [testnet.KeylimeAgent] that other tests rely on.
func TestAgentSharesTPM(t *testing.T) {
	ctx, l := newLab(t, "", 5*time.Minute)
	must.OK(t, l.agent.Measure("/usr/bin/true"))
	must.OK(t, l.Spire.StoreRuntimePolicy(ctx, "base", must.Get(l.agent.RuntimePolicy())(t)))
	l.renew(ctx, t, l.Auth)
	must.Get(l.tenant(ctx, "add", "-t", testnet.AuthIP, "--runtime-policy-name", "base"))(t)
	before := l.attested(ctx, t, 0)
	l.wantValidIdentityQuote(ctx, t)

	l.renew(ctx, t, l.Auth) // uses the TPM between quotes, and restarts the agent
	l.attested(ctx, t, before.Count+1)

	must.OK(t, l.agent.Measure("/tmp/miner"))
	l.await(ctx, t, time.Minute, func(w watched) bool { return w.Status == "FAIL" })

	must.OK(t, l.agent.Reboot(ctx))
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		_, err := l.World.Served(ctx, testnet.AuthIP+":9002")
		return err
	}))
	l.wantValidIdentityQuote(ctx, t) // the AK has survived the reboot
	must.Get(l.tenant(ctx, "update", "-t", testnet.AuthIP, "--runtime-policy-name", "base"))(t)
	l.attested(ctx, t, 0)

	const dropIn = "[agent]\nuuid = \"hash_ek\"\n"
	must.OK(t, l.Auth.WriteFile("/etc/keylime/agent.conf.d/10-test.conf", []byte(dropIn), 0o644))
	l.renew(ctx, t, l.Auth)
	want(t, must.Get(l.Spire.KeylimeTenant(ctx, "-c", "reglist"))(t).Stdout, must.Get(l.agent.HashEK())(t))
}

// wantValidIdentityQuote checks that the verifier accepts an identity quote from the agent.
func (l *lab) wantValidIdentityQuote(ctx context.Context, t *testing.T) {
	t.Helper()
	const nonce = "0123456789abcdefghij"
	tenant := must.Get(l.Spire.Pair("tenant"))(t)
	_, body, err := l.World.AsClient(ctx, tenant, "https://"+testnet.AuthIP+":9002/v2.1/quotes/identity?nonce="+nonce)
	must.OK(t, err)
	var response struct{ Results struct{ Quote string } }
	must.OK(t, json.Unmarshal(body, &response))

	query := url.Values{"agent_uuid": {testnet.AgentUUID}, "nonce": {nonce}, "hash_alg": {"sha256"}, "quote": {response.Results.Quote}}
	_, body, err = l.World.AsClient(ctx, tenant, "https://"+testnet.SpireIP+":8881/v2.1/verify/identity?"+query.Encode())
	must.OK(t, err)
	want(t, string(body), `"valid": 1`)
}
