// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// The verifier checks the next quote against the policy that it loaded one quote_interval earlier.
func TestHostMayRunProgramAsSoonAsAddReturns(t *testing.T) {
	const program = "/usr/bin/new"
	ctx, env := newTestEnv(t, "quote_interval = 20\n", 15*time.Minute)
	must.OK(t, env.agent.Measure("/usr/bin/true"))
	env.renew(ctx, t, env.Auth)
	must.Get(env.runTenant(ctx, "add", "-t", testnet.AuthIP, "--runtime-policy", env.writeRuntimePolicy(t)))(t)
	env.waitForAttestation(ctx, t, 0)

	tools := env.Network.Tools
	script := fmt.Sprintf("echo '%x  %s' | HOME=/run PATH=%q:%q:$PATH omen runtime-policy add %s -",
		sha256.Sum256([]byte("the content of "+program)), program, tools.Bin, tools.Venv+"/bin", testnet.AgentUUID)
	must.Get(env.Spire.MustRun(ctx, "sh", "-ec", script))(t)
	must.OK(t, env.agent.Measure(program))

	before := must.Get(env.fetchAgentStatus(ctx))(t)
	after := env.waitForAgentStatus(ctx, t, 3*time.Minute, func(s agentStatus) bool { return s.State == stateInvalidQuote || s.Count > before.Count+1 })
	if after.State == stateInvalidQuote {
		t.Errorf("the host has failed attestation: %+v", after)
	}
}
