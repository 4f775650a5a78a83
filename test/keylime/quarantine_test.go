// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

const alarmLogFile = "/run/alarms"

// TestPolicyViolationQuarantinesHost runs a quarantine end to end, in real time. A host runs a file
// that is not in its runtime policy, and the verifier fails its agent. On its third poll,
// "omen-agent run" must quarantine the host and run the alarm command.
func TestPolicyViolationQuarantinesHost(t *testing.T) {
	ctx, env := newTestEnv(t, "", 10*time.Minute)
	must.OK(t, env.agent.Measure("/usr/bin/true"))
	env.renew(ctx, t, env.Auth)
	must.Get(env.runTenant(ctx, "add", "-t", testnet.AuthIP, "--runtime-policy", env.writeRuntimePolicy(t)))(t)
	env.waitForAttestation(ctx, t, 1)
	// Leave out the policy rule that allows reports. After an upgrade, that rule is missing until
	// the operator runs "omen apply".
	env.allowQuarantine(ctx, t)
	must.OK(t, env.Spire.WriteFile("/usr/bin/record-alarm", []byte("#!/bin/sh\necho \"$OMEN_HOST $OMEN_LEVEL $OMEN_KIND: $OMEN_REASON\" >>"+alarmLogFile+"\n"), 0o755))
	env.enableQuarantine(t, "[alarm]\ncommand = [\"/usr/bin/record-alarm\"]\n")

	must.OK(t, env.agent.Measure("/tmp/miner"))
	env.waitForAgentStatus(ctx, t, time.Minute, func(s agentStatus) bool { return s.State == stateInvalidQuote })
	start := time.Now()
	daemon := must.Get(env.Spire.StartDaemon(ctx))(t)
	must.OK(t, env.Spire.WaitForDaemonLog(ctx, 5*time.Minute, "quarantined a host"))
	if elapsed := time.Since(start); elapsed < 30*time.Second {
		t.Errorf("quarantined after %s, without waiting for a second poll", elapsed)
	}
	checkContains(t, env.hostState(ctx, t, "auth"), "quarantined by spire: failed Keylime attestation: invalid quote, ima.validation.ima-ng.not_in_allowlist")
	wait.ForSuccess(t, 3*time.Minute, func(ctx context.Context) error {
		_, err := env.Spire.MustRun(ctx, "grep", "-x", "spire warning quarantine: Keylime fails auth, which is quarantined", alarmLogFile)
		return err
	})
	checkContains(t, must.Get(scenarios.Renew(ctx, env.Auth, 3))(t).Stderr, "host-disabled")
	must.OK(t, env.Spire.CheckDaemonLog("Keylime does not attest a host"))
	if code := must.Get(daemon.Terminate(ctx))(t); code != 0 {
		t.Errorf("exit code %d", code)
	}
}

// writeRuntimePolicy writes the agent's runtime policy to a file on the tenant's host, and returns
// its path.
func (env *testEnv) writeRuntimePolicy(t *testing.T) string {
	t.Helper()
	const path = "/run/policy.json"
	must.OK(t, env.Spire.WriteFile(path, must.Get(env.agent.RuntimePolicy())(t), 0o644))
	return path
}

// allowQuarantine extends the policy of host spire so that it may quarantine other hosts.
func (env *testEnv) allowQuarantine(ctx context.Context, t *testing.T) {
	t.Helper()
	env.addPolicyRule(ctx, t, `path "auth/tpm/quarantine" { capabilities = ["update"] }`)
}

func (env *testEnv) addPolicyRule(ctx context.Context, t *testing.T, rule string) {
	t.Helper()
	sys := must.Get(env.Network.Bao.AdminClient(ctx))(t).Sys()
	policy := must.Get(sys.GetPolicyWithContext(ctx, "omen-host-spire"))(t)
	must.OK(t, sys.PutPolicyWithContext(ctx, "omen-host-spire", policy+"\n"+rule))
}

// enableQuarantine sets quarantine = true in the agent.toml of host spire, and appends extraConfig.
func (env *testEnv) enableQuarantine(t *testing.T, extraConfig string) {
	t.Helper()
	text := strings.Replace(string(must.Get(env.Spire.ReadFile(testnet.AgentConfig))(t)), "[keylime]\n", "[keylime]\nquarantine = true\n", 1)
	must.OK(t, env.Spire.WriteFile(testnet.AgentConfig, []byte(text+extraConfig), 0o644))
}

// hostState returns the state of host in OpenBao. If the state was changed, the result includes who
// changed it and why.
func (env *testEnv) hostState(ctx context.Context, t *testing.T, host string) string {
	t.Helper()
	record := must.Get(must.Get(env.Network.Bao.AdminClient(ctx))(t).Logical().ReadWithContext(ctx, "auth/tpm/host/"+host))(t).Data
	if change, _ := record["state_change"].(map[string]any); len(change) > 0 {
		return fmt.Sprintf("%s by %s: %s", record["state"], change["by"], change["reason"])
	}
	return fmt.Sprint(record["state"])
}

// TestQuarantineSafetyLimits checks when the controller must not quarantine a host, and what it
// reports instead. It uses the real verifier, registrar and OpenBao, but triggers each poll
// directly instead of waiting a minute.
func TestQuarantineSafetyLimits(t *testing.T) {
	ctx, env := newTestEnv(t, shortRetryConfig, 15*time.Minute)
	for _, name := range []string{"web1", "web2", "web3", "web4", "calm"} {
		env.enrolAndRegister(ctx, t, name)
	}
	env.register(ctx, t, "spire", env.Spire.TPM, true)
	// This agent claims the EK of host auth, but never completes the activation.
	env.register(ctx, t, "liar", env.Auth.TPM, false)
	unknownTPM := tpmsim.Start(t)
	env.register(ctx, t, "stranger", unknownTPM, true)
	env.enableQuarantine(t, "")
	p := env.startPoller(ctx, t)
	checkQuarantined := func(want string) {
		t.Helper()
		var got []string
		for _, host := range []string{"web1", "web2", "web3", "web4", "calm", "auth", "spire"} {
			if strings.HasPrefix(env.hostState(ctx, t, host), "quarantined") {
				got = append(got, host)
			}
		}
		if strings.Join(got, " ") != want {
			t.Fatalf("quarantined hosts = %v, want %q", got, want)
		}
	}

	t.Log("an agent that cannot be reached has not failed")
	env.addUnreachableAgent(ctx, t, "calm")
	env.waitForVerifierToGiveUp(ctx, t, "calm")
	checkEqual(t, p.poll(5), "warning attestation: Keylime does not attest agent calm (given-up)")

	t.Log("the controller's policy lacks the quarantine rule")
	env.failAgents(ctx, t, "web1")
	checkContains(t, p.poll(3), "critical quarantine: Keylime fails agent web1, whose host cannot be quarantined: this host may not quarantine others")
	env.allowQuarantine(ctx, t)
	env.addPolicyRule(ctx, t, controllerPolicyRule)
	env.checkTokenCanOnlyQuarantine(ctx, t)
	env.removeAgents(ctx, t, "web1")
	checkOmits(t, p.poll(5), "quarantine:", "verifier:")

	t.Log("the controller's own host, a registration that was never activated, and a TPM that belongs to no host")
	env.failAgents(ctx, t, "spire", "liar", "stranger")
	checkContains(t, p.poll(3), "warning quarantine: ", "spire, which stays active because attestation depends on it",
		"agent liar, but its TPM is not known: the registrar has no activated registration of it", "agent stranger, but no host has "+tpmID(t, unknownTPM))
	env.removeAgents(ctx, t, "spire", "liar", "stranger")

	t.Log("the verifier is down")
	env.failAgents(ctx, t, "web1")
	p.poll(1)
	pid := strings.TrimSpace(string(must.Get(env.Spire.ReadFile("/run/omen-agent/verifier.pid"))(t)))
	must.Get(env.Spire.MustRun(ctx, "kill", "-KILL", "--", "-"+pid))(t)
	checkOmits(t, p.poll(9), "quarantine:", "verifier:")
	checkContains(t, p.poll(1), "warning verifier: cannot get attestation results from Keylime's verifier")
	env.renew(ctx, t, env.Spire) // restarts the verifier, and replaces the tenant's certificate
	env.removeAgents(ctx, t, "web1")
	p.poll(1)
	env.failAgents(ctx, t, "web1")
	checkOmits(t, p.poll(1), "quarantine:", "verifier:")
	checkQuarantined("")

	t.Log("OpenBao is down")
	must.OK(t, env.Network.Bao.Stop())
	checkContains(t, p.poll(1), "critical quarantine: Keylime fails agent web1, whose host cannot be quarantined: ", "unreachable")
	must.OK(t, env.Network.Bao.Start(ctx))
	p.pollUntilAlarm("warning quarantine: Keylime fails web1, which is quarantined")
	checkQuarantined("web1")
	checkContains(t, env.hostState(ctx, t, "web1"), "quarantined by spire: failed Keylime attestation: invalid quote, ima.validation")

	t.Log("an operator enables the host, but Keylime keeps its verdict")
	p.poll(9)
	must.Get(env.Network.Bao.Write(ctx, "auth/tpm/host/web1/enable", nil))(t)
	checkContains(t, p.poll(1), "web1, which was enabled")
	checkQuarantined("")
	p.pollUntilAlarm("web1, which is quarantined")

	t.Log("more violations than the limit still allows suspend all quarantines, even after a restart")
	p = env.startPoller(ctx, t) // the first controller has not yet retried reading from OpenBao
	env.failAgents(ctx, t, "web2", "web3", "web4")
	const suspendedAlarm = "critical quarantine: automatic quarantine is suspended"
	checkContains(t, p.poll(5), suspendedAlarm)
	p = env.startPoller(ctx, t)
	checkContains(t, p.poll(1), suspendedAlarm)
	checkContains(t, p.poll(5), suspendedAlarm)
	checkQuarantined("web1")

	resume := func() {
		must.Get(must.Get(env.Network.Bao.AdminClient(ctx))(t).Logical().DeleteWithContext(ctx, "auth/tpm/quarantine"))(t)
	}
	t.Log("four violations are too many for an unused limit too")
	env.failAgents(ctx, t, "spire")
	resume()
	checkContains(t, p.poll(5), suspendedAlarm)
	env.removeAgents(ctx, t, "spire", "web4")
	for _, host := range []string{"spire", "web4"} { // OpenBao keeps their violations
		must.Get(env.Network.Bao.Write(ctx, "auth/tpm/host/"+host+"/enable", nil))(t)
	}
	checkContains(t, p.poll(5), suspendedAlarm)
	checkQuarantined("web1")

	t.Log("an operator ends the suspension, and web3 runs one of Keylime's servers")
	must.Get(env.Network.Bao.Write(ctx, "auth/tpm/host/web3/keylime-server", map[string]any{"server": true}))(t)
	resume()
	alarms := p.poll(1)
	checkContains(t, alarms, "web3, which stays active because attestation depends on it")
	checkOmits(t, alarms, "critical")
	checkQuarantined("web1 web2")
}

func checkEqual(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// checkTokenCanOnlyQuarantine checks that the token of host spire can call the quarantine endpoint,
// but cannot read, change or delete another host in any other way.
func (env *testEnv) checkTokenCanOnlyQuarantine(ctx context.Context, t *testing.T) {
	t.Helper()
	client := must.Get(must.Get(env.Network.Bao.AdminClient(ctx))(t).Clone())(t)
	client.SetToken(env.startPoller(ctx, t).send("token"))
	response := must.Get(client.Logical().WriteWithContext(ctx, "auth/tpm/quarantine", map[string]any{"tpm_id": tpmID(t, env.Spire.TPM)}))(t)
	checkEqual(t, fmt.Sprint(response.Data["outcome"]), "own-tpm")
	for _, action := range []string{"", "/enable", "/disable", "/quarantine", "/accept-reset", "/replace", "/rename", "/report", "/keylime"} {
		_, err := client.Logical().WriteWithContext(ctx, "auth/tpm/host/web1"+action, map[string]any{"roles": "other"})
		checkContains(t, fmt.Sprint(err), "Code: 403")
	}
	_, err := client.Logical().ReadWithContext(ctx, "auth/tpm/host/web1")
	checkContains(t, fmt.Sprint(err), "Code: 403")
	_, err = client.Logical().DeleteWithContext(ctx, "auth/tpm/host/web1")
	checkContains(t, fmt.Sprint(err), "Code: 403")
	_, err = client.Logical().DeleteWithContext(ctx, "auth/tpm/quarantine")
	checkContains(t, fmt.Sprint(err), "Code: 403")
	_, err = env.Network.Bao.Write(ctx, "auth/tpm/quarantine", map[string]any{"tpm_id": tpmID(t, env.Auth.TPM)})
	checkContains(t, fmt.Sprint(err), "the token does not belong to an active host")
}

func checkOmits(t *testing.T, output string, unwanted ...string) {
	t.Helper()
	for _, text := range unwanted {
		if strings.Contains(output, text) {
			t.Errorf("%q is in\n%s", text, output)
		}
	}
}
