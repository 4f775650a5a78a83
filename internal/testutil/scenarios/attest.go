// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	// policyName is the name of the runtime policy. It must match the attest key in fleetFile.
	policyName = "base"
	// allowedProgram is the only program that the policy allows.
	allowedProgram = "/usr/sbin/sshd"
	// attestationTimeout bounds each wait for the verifier or for omen-agent's polls.
	attestationTimeout = time.Minute
)

// rebootAuthHost reboots the host auth with its original firmware, Secure Boot policy and program.
func (env *Env) rebootAuthHost(ctx context.Context) error {
	if err := env.agent.Reboot(ctx); err != nil {
		return err
	}
	if err := measureFirmware(env.Auth); err != nil {
		return err
	}
	if err := poll(ctx, func(ctx context.Context) error { return env.checkServed(ctx, env.Endpoints()[2]) }); err != nil {
		return err
	}
	return env.agent.Measure(allowedProgram)
}

// StorePolicy creates a runtime policy that allows the programs of host auth.
func StorePolicy(ctx context.Context, env *Env) (string, error) {
	if err := env.agent.Measure(allowedProgram); err != nil {
		return "", err
	}
	if err := env.operator.WriteFile("programs.sha256", env.agent.Checksums()); err != nil {
		return "", err
	}
	output, err := env.runAsOperator(ctx, 0, "omen runtime-policy create "+policyName+" programs.sha256")
	return commandLine(output), err
}

// WaitForAttestation starts "omen-agent run" on host spire, and waits until Keylime attests host
// auth.
func WaitForAttestation(ctx context.Context, env *Env) (string, error) {
	env.Network.WatchLog(env.Spire, testnet.DaemonLog)
	if err := env.Spire.SetPollInterval(time.Second); err != nil {
		return "", err
	}
	if _, err := env.Spire.StartDaemon(ctx); err != nil {
		return "", err
	}
	output, err := env.runAsOperator(ctx, 0, "omen apply --yes --wait 1m")
	if err != nil {
		return "", err
	}
	if want := fmt.Sprintf("attested by Keylime (policy %q)", policyName); !strings.Contains(output, want) {
		return "", fmt.Errorf("omen apply did not print %s", want)
	}
	return "in this demo, spire polls Keylime every second instead of every minute", nil
}

// CheckStillAttested checks that the verifier's attestation count keeps rising, and that Omen
// reports host auth as attested.
func CheckStillAttested(ctx context.Context, env *Env) (string, error) {
	before, err := env.readAgentStatus(ctx)
	if err != nil {
		return "", err
	}
	_, err = env.waitForAgentStatus(ctx, func(status agentStatus) bool { return status.Status == "PASS" && status.Count > before.Count })
	if err != nil {
		return "", err
	}
	if err := env.waitForHostState(ctx, "active", "attested"); err != nil {
		return "", err
	}
	return env.runAsOperator(ctx, 0, "omen hosts")
}

// ViolatePolicy simulates running a file on host auth that the runtime policy does not allow. It
// waits until the verifier reports that the host has failed attestation.
func ViolatePolicy(ctx context.Context, env *Env) (string, error) {
	if err := env.agent.Measure("/tmp/miner"); err != nil {
		return "", err
	}
	failed, err := env.waitForAgentStatus(ctx, func(status agentStatus) bool { return status.Status == "FAIL" })
	if err != nil {
		return "", err
	}
	if !strings.HasSuffix(failed.Event, "not_in_allowlist") {
		return "", fmt.Errorf("the verifier failed auth for another reason: %s", failed.Event)
	}
	return "the verifier reports " + failed.Event, nil
}

// WaitForQuarantine waits until host auth is quarantined, and checks that the host cannot renew.
func WaitForQuarantine(ctx context.Context, env *Env) (string, error) {
	if err := env.waitForHostState(ctx, "quarantined", "failing"); err != nil {
		return "", err
	}
	rejection, err := checkRenewRejected(ctx, env.Auth, "host-disabled")
	if err != nil {
		return "", err
	}
	if _, err := env.runAsOperator(ctx, 0, "omen host auth"); err != nil {
		return "", err
	}
	hosts, err := env.runAsOperator(ctx, 0, "omen hosts")
	return rejection + "\n" + linesAbout(hosts, testnet.Auth), err
}

// EndQuarantine reboots and enables host auth. It checks that the host is attested and can renew again.
func EndQuarantine(ctx context.Context, env *Env) (string, error) {
	if err := env.rebootAuthHost(ctx); err != nil {
		return "", err
	}
	output, err := env.runAsOperator(ctx, 0, "omen enable auth --yes")
	if err != nil {
		return "", err
	}
	if err := env.waitForHostState(ctx, "active", "attested"); err != nil {
		return "", err
	}
	_, err = Renew(ctx, env.Auth, 0)
	return commandLine(output), err
}

// An agentStatus is the verifier's attestation status for one Keylime agent.
type agentStatus struct {
	Status string `json:"attestation_status"`
	Count  int    `json:"attestation_count"`
	Event  string `json:"last_event_id"`
}

// readAgentStatus queries the verifier for the status of the Keylime agent on host auth.
func (env *Env) readAgentStatus(ctx context.Context) (agentStatus, error) {
	uuid, err := env.agent.UUIDFromEK()
	if err != nil {
		return agentStatus{}, err
	}
	tenant, err := env.Spire.KeyPair("tenant")
	if err != nil {
		return agentStatus{}, err
	}
	status, body, err := env.Network.GetWithClientCert(ctx, tenant, "https://"+testnet.SpireIP+":8881/v2.1/agents/"+uuid)
	if err != nil {
		return agentStatus{}, err
	}
	if status != http.StatusOK {
		return agentStatus{}, fmt.Errorf("the verifier responded with %d %s", status, body)
	}
	var response struct{ Results agentStatus }
	err = json.Unmarshal(body, &response)
	return response.Results, err
}

func (env *Env) waitForAgentStatus(ctx context.Context, accept func(agentStatus) bool) (last agentStatus, err error) {
	err = poll(ctx, func(ctx context.Context) (err error) {
		last, err = env.readAgentStatus(ctx)
		if err == nil && !accept(last) {
			err = fmt.Errorf("the verifier still reports %+v", last)
		}
		return err
	})
	return last, err
}

// waitForHostState waits until "omen host auth" shows the given host state and Keylime state.
func (env *Env) waitForHostState(ctx context.Context, state, keylimeState string) error {
	return poll(ctx, func(ctx context.Context) error {
		result, err := env.operator.Run(ctx, "omen host auth --output json")
		if err != nil {
			return err
		}
		var host struct {
			State   string
			Keylime struct{ State string }
		}
		if err := json.Unmarshal([]byte(result.Stdout), &host); err != nil {
			return fmt.Errorf("omen host auth: %w: %s", err, result.Stderr)
		}
		if host.State != state || host.Keylime.State != keylimeState {
			return fmt.Errorf("auth is not %s and %s:\n%s", state, keylimeState, result.Stdout)
		}
		return nil
	})
}

// poll repeats check until it succeeds, for at most attestationTimeout.
func poll(ctx context.Context, check func(context.Context) error) error {
	deadline, cancel := context.WithTimeout(ctx, attestationTimeout)
	defer cancel()
	// Pass the outer context to check, so that a timeout reports the last real error instead of a
	// canceled call.
	return wait.Poll(deadline, func(context.Context) error { return check(ctx) })
}
