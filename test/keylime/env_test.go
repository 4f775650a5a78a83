// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// A testEnv has two hosts. The host spire runs OpenBao and Keylime's servers, and the host auth
// runs a real Keylime agent.
type testEnv struct {
	*scenarios.Env
	agent *testnet.KeylimeAgent // Keylime agent on the host auth

	// agentMetadata maps the UUID of each agent that the register method has activated to the
	// metadata that Omen would pass to the verifier.
	agentMetadata map[string]string
}

// An envOption changes a testEnv before Keylime's servers start.
type envOption func(context.Context, *testing.T, *testEnv)

// newTestEnv returns an environment in which host spire has its certificates and runs its services.
// The Keylime agent on host auth is installed but not started. verifierConfig is added to the
// verifier's configuration.
func newTestEnv(t *testing.T, verifierConfig string, timeout time.Duration, options ...envOption) (context.Context, *testEnv) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	env := &testEnv{Env: &scenarios.Env{}, agentMetadata: map[string]string{}}
	t.Cleanup(func() { must.OK(t, env.Close()) })
	t.Cleanup(func() {
		if t.Failed() && env.Network != nil {
			t.Log(env.Network.TailLogs(12))
		}
	})
	for _, step := range scenarios.ManualSteps()[:4] {
		output, err := step.Run(ctx, env.Env)
		if err != nil {
			t.Fatalf("%s: %v", step.Name, err)
		}
		t.Logf("%s: %s", step.Name, output)
	}
	env.configure(ctx, t, verifierConfig)
	env.agent = must.Get(env.Network.InstallKeylimeAgent(ctx, env.Auth))(t)
	for _, option := range options {
		option(ctx, t, env)
	}
	env.renew(ctx, t, env.Spire)
	return ctx, env
}

// configure makes omen-agent on host spire monitor the Keylime agent. It also makes Keylime trust
// the CA of the simulated TPMs, and adds verifierConfig to the verifier's configuration.
func (env *testEnv) configure(ctx context.Context, t *testing.T, verifierConfig string) {
	t.Helper()
	certificates := testnet.SpireCertificates()
	certificates[3].Agents = []string{testnet.AgentUUID}
	must.OK(t, env.Spire.WriteAgentConfig(certificates))
	issuer := listenerca.CertificatePEM(env.Network.VendorIssuer().Raw)
	user := must.Get(env.Spire.User("keylime"))(t)
	must.Get(env.Spire.MustRun(ctx, "install", "-d", "-o", "keylime", "-m", "0700", "/var/lib/keylime/tpm_cert_store"))(t)
	must.OK(t, env.Spire.WriteFileAs("/var/lib/keylime/tpm_cert_store/issuer.pem", issuer, 0o400, user.UID, user.GID))
	must.OK(t, env.Spire.WriteFileAs("/etc/keylime/verifier.conf.d/10-test.conf", []byte("[verifier]\n"+verifierConfig), 0o400, user.UID, user.GID))
}

// renew runs "omen-agent renew" on h, and fails the test unless it succeeds.
func (env *testEnv) renew(ctx context.Context, t *testing.T, h *testnet.Host) {
	t.Helper()
	start := time.Now()
	must.Get(scenarios.Renew(ctx, h, 0))(t)
	t.Logf("renewed on %s in %.1f s", h.Name, time.Since(start).Seconds())
}

// addAgentToVerifier adds the Keylime agent to the verifier with keylime_tenant.
func (env *testEnv) addAgentToVerifier(ctx context.Context, t *testing.T) {
	t.Helper()
	must.Get(env.runTenant(ctx, "add", "-t", testnet.AuthIP))(t)
}

func (env *testEnv) runTenant(ctx context.Context, command string, args ...string) (testnet.Result, error) {
	return env.Spire.KeylimeTenant(ctx, append([]string{"-c", command, "--uuid", testnet.AgentUUID}, args...)...)
}

// checkTenantReportsAttested checks that keylime_tenant reports the agent as attested.
func (env *testEnv) checkTenantReportsAttested(ctx context.Context, t *testing.T) {
	t.Helper()
	status := func() string { return must.Get(env.runTenant(ctx, "status"))(t).Stdout }
	checkContains(t, pollForOutput(t, status, `"operational_state": "Get Quote"`), `"operational_state": "Get Quote"`, `"attestation_status": "PASS"`)
}

// pollForOutput calls run until its output contains want, for at most 30 seconds, and returns the
// last output. A single call is not enough, because the verifier briefly puts the agent in another
// state after each quote.
func pollForOutput(t *testing.T, run func() string, want string) (output string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	// On a timeout, the caller reports what is missing from the output.
	_ = wait.Poll(ctx, func(context.Context) error {
		output = run()
		if !strings.Contains(output, want) {
			return errors.New("not yet")
		}
		return nil
	})
	return output
}

// agentStatus is the part of the verifier's agent record that the tests inspect.
type agentStatus struct {
	State  int    `json:"operational_state"`
	Status string `json:"attestation_status"`
	Count  int    `json:"attestation_count"`

	LastQuote int64 `json:"last_received_quote"`
}

// Values of Keylime's operational_state.
const (
	stateGetQuote     = 3
	stateFailed       = 7
	stateInvalidQuote = 9
)

// fetchAgentStatus requests the agent's status from the verifier, using the tenant's certificate.
func (env *testEnv) fetchAgentStatus(ctx context.Context) (agentStatus, error) {
	var response struct {
		Results agentStatus `json:"results"`
	}
	client, err := env.Spire.KeyPair("tenant")
	if err != nil {
		return response.Results, err
	}
	code, body, err := env.Network.GetWithClientCert(ctx, client, "https://"+testnet.SpireIP+":8881/v2.1/agents/"+testnet.AgentUUID)
	if err == nil && code != http.StatusOK {
		err = fmt.Errorf("status %d", code)
	}
	if err == nil {
		err = json.Unmarshal(body, &response)
	}
	return response.Results, err
}

// waitForAgentStatus polls the verifier until the agent's status satisfies condition, and returns
// that status.
func (env *testEnv) waitForAgentStatus(ctx context.Context, t *testing.T, timeout time.Duration, condition func(agentStatus) bool) agentStatus {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var last agentStatus
	err := wait.Poll(ctx, func(ctx context.Context) error {
		status, err := env.fetchAgentStatus(ctx)
		if err == nil {
			last = status
			if !condition(status) {
				err = errors.New("not yet")
			}
		}
		return err
	})
	if err != nil {
		t.Fatalf("last agent status %+v: %v", last, err)
	}
	return last
}

// waitForAttestation waits until the agent is passing attestation, and its attestation count
// exceeds previousCount.
func (env *testEnv) waitForAttestation(ctx context.Context, t *testing.T, previousCount int) agentStatus {
	t.Helper()
	return env.waitForAgentStatus(ctx, t, 2*time.Minute, func(s agentStatus) bool {
		return s.State == stateGetQuote && s.Status == "PASS" && s.Count > previousCount
	})
}

// verify runs "omen-agent verify" on host spire and returns its stdout. It fails the test unless
// the command exits with the given code.
func (env *testEnv) verify(ctx context.Context, t *testing.T, code int, flags ...string) string {
	t.Helper()
	args := append([]string{"--config", testnet.AgentConfig, "verify"}, flags...)
	result := must.Get(env.Spire.RunAgent(ctx, args...))(t)
	if result.Code != code {
		t.Fatal(result.ExitCodeError(env.Spire, code))
	}
	return result.Stdout
}
