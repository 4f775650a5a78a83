// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package keylime_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// withPushMode puts the verifier into push mode, and runs the Rust push agent on the host auth.
func withPushMode(ctx context.Context, t *testing.T, env *testEnv) {
	const program = "/usr/local/lib/keylime-push/keylime_agent"
	const verifierConfig = `[verifier]
mode = push
num_workers = 1
session_create_rate_limit_per_agent = 1000
session_create_rate_limit_per_ip = 1000
`
	const agentConfig = `[agent]
verifier_url = "https://` + testnet.SpireIP + `:8881"
certification_keys_server_identifier = "ak"
attestation_interval_seconds = 2
exponential_backoff_initial_delay = 200
exponential_backoff_max_retries = 2
`
	const certificate = `
[[certificate]]
name = "push-agent"
profile = "keylime-push-agent"
[certificate.service]
start = ["/usr/bin/keylime_agent"]
log = "` + testnet.KeylimeAgentLog + `"
pid_file = "/run/omen-agent/agent.pid"
`
	must.OK(t, env.Spire.WriteFile("/etc/keylime/verifier.conf.d/20-push.conf", []byte(verifierConfig), 0o444))
	must.OK(t, env.Auth.WriteFile("/etc/keylime/agent.conf.d/20-push.conf", []byte(agentConfig), 0o444))
	must.OK(t, env.Auth.WriteFile(testnet.AgentConfig, []byte(env.Auth.AgentTOML(nil)+certificate), 0o644))
	must.OK(t, env.Auth.WriteFile(program, nil, 0o755))
	must.Get(env.Auth.MustRun(ctx, "mount", "--bind", "-o", "ro", os.Getenv("KEYLIME_PUSH_AGENT"), program))(t)
	launcher := fmt.Sprintf("#!/bin/sh\nexec env %s %s\n", strings.Join(env.agent.Environment(), " "), program)
	must.OK(t, env.Auth.WriteFile("/usr/bin/keylime_agent", []byte(launcher), 0o755))
}

func TestPushHostRecoversFromPowerLossButNotFromViolation(t *testing.T) {
	c := newControllerEnv(t, withPushMode)
	must.Get(c.Auth.RunAgent(c.ctx, "login", "--print"))(t) // Omen adds only hosts that have logged in
	c.attestWithBasePolicy("")
	c.waitUntilShown(attestedWithBase, "")
	hasFailed := func(s agentStatus) bool { return s.Status == "FAIL" }

	c.waitForAgentStatus(c.ctx, t, 2*time.Minute, func(s agentStatus) bool { return s.Count > 12 })
	c.cutPower()
	c.waitForAgentStatus(c.ctx, t, time.Minute, hasFailed)
	c.waitForState("auth", "pending power-loss")
	c.waitUntilShown(attestedWithBase, "")
	checkEqual(t, c.poll(5), "")

	t.Log("the host loses power after a violation that the controller has not seen yet")
	must.OK(t, c.agent.Measure("/tmp/miner"))
	c.waitForAgentStatus(c.ctx, t, time.Minute, hasFailed)
	c.cutPower()
	bootedAt := time.Now().Unix()
	c.waitForAgentStatus(c.ctx, t, 2*time.Minute, func(s agentStatus) bool { return s.LastQuote > bootedAt })
	c.pollUntilAlarm("Keylime fails auth, which is quarantined")
}

func TestRestoredServersAttestPushHost(t *testing.T) {
	c := newControllerEnv(t, withPushMode)
	must.Get(c.Auth.RunAgent(c.ctx, "login", "--print"))(t)
	must.OK(t, c.agent.Measure("/usr/bin/false"))
	c.attestWithBasePolicy("")
	c.backUpDatabases()
	must.OK(t, c.agent.Measure("/usr/bin/true"))
	c.restoreDatabases(forgetIMAPositions)
	c.checkAttestationGoesOn()
}
