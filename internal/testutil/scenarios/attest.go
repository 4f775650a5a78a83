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
	// policyName is the value of attest in fleetFile.
	policyName = "base"
	// verdictTimeout bounds each wait for the verifier or for omen-agent's polls.
	verdictTimeout = time.Minute
)

// RebootAuth reboots auth with its original firmware and Secure Boot policy.
func RebootAuth(ctx context.Context, s *Story) (string, error) {
	if err := s.agent.Reboot(ctx); err != nil {
		return "", err
	}
	if err := measureFirmware(s.Auth); err != nil {
		return "", err
	}
	err := await(ctx, func(ctx context.Context) error { return s.checkServed(ctx, s.Endpoints()[2]) })
	return "the PCRs have their approved values again, and the Keylime agent is running", err
}

// StorePolicy stores a runtime policy that allows what auth has run since it booted.
func StorePolicy(ctx context.Context, s *Story) (string, error) {
	if err := s.agent.Measure("/usr/sbin/sshd"); err != nil {
		return "", err
	}
	policy, err := s.agent.RuntimePolicy()
	if err != nil {
		return "", err
	}
	if err := s.operator.Write("policy.json", string(policy)); err != nil {
		return "", err
	}
	const command = "keylime_tenant -c addruntimepolicy --runtime-policy-name " + policyName + " --runtime-policy policy.json"
	_, err = s.types(ctx, 0, command)
	return "spire# " + command + "\nthe policy allows what auth has run so far: /usr/sbin/sshd", err
}

// AwaitAttested starts omen-agent run on spire, and waits until Keylime attests auth.
func AwaitAttested(ctx context.Context, s *Story) (string, error) {
	s.World.Watch(s.Spire, testnet.RunLog)
	if err := s.Spire.SetPollInterval(time.Second); err != nil {
		return "", err
	}
	if _, err := s.Spire.StartDaemon(ctx); err != nil {
		return "", err
	}
	output, err := s.types(ctx, 0, "omen apply --yes --wait 1m")
	if err != nil {
		return "", err
	}
	if want := fmt.Sprintf("attested by Keylime (policy %q)", policyName); !strings.Contains(output, want) {
		return "", fmt.Errorf("omen apply did not print %s:\n%s", want, output)
	}
	return "omen-agent run now polls Keylime on spire, every second instead of every minute\n" + output, nil
}

// StillAttested checks that the verifier's attestation count keeps rising, and that Omen reports
// auth as attested.
func StillAttested(ctx context.Context, s *Story) (string, error) {
	before, err := s.verdict(ctx)
	if err != nil {
		return "", err
	}
	after, err := s.awaitVerdict(ctx, func(v verdict) bool { return v.Status == "PASS" && v.Count > before.Count })
	if err != nil {
		return "", err
	}
	if err := s.awaitHost(ctx, "active", "attested"); err != nil {
		return "", err
	}
	hosts, err := s.types(ctx, 0, "omen hosts")
	return fmt.Sprintf("the verifier's attestation count has risen from %d to %d\n%s", before.Count, after.Count, hosts), err
}

// ViolatePolicy runs a file on auth that the runtime policy does not allow.
func ViolatePolicy(ctx context.Context, s *Story) (string, error) {
	if err := s.agent.Measure("/tmp/miner"); err != nil {
		return "", err
	}
	failed, err := s.awaitVerdict(ctx, func(v verdict) bool { return v.Status == "FAIL" })
	if err != nil {
		return "", err
	}
	if !strings.HasSuffix(failed.Event, "not_in_allowlist") {
		return "", fmt.Errorf("the verifier failed auth for another reason: %s", failed.Event)
	}
	return "/tmp/miner is measured into PCR 10, and the verifier fails auth: " + failed.Event, nil
}

// AwaitQuarantine waits until auth is quarantined, and checks that it cannot renew.
func AwaitQuarantine(ctx context.Context, s *Story) (string, error) {
	if err := s.awaitHost(ctx, "quarantined", "failing"); err != nil {
		return "", err
	}
	refusal, err := renewRefused(ctx, s.Auth, "host-disabled")
	if err != nil {
		return "", err
	}
	hosts, err := s.types(ctx, 0, "omen hosts; omen host auth")
	return "omen-agent renew on auth: " + refusal + "\n" + hosts, err
}

// A verdict is the verifier's status of an agent.
type verdict struct {
	Status string `json:"attestation_status"`
	Count  int    `json:"attestation_count"`
	Event  string `json:"last_event_id"`
}

// verdict reads the status of auth's agent from the verifier.
func (s *Story) verdict(ctx context.Context) (verdict, error) {
	uuid, err := s.agent.HashEK()
	if err != nil {
		return verdict{}, err
	}
	tenant, err := s.Spire.Pair("tenant")
	if err != nil {
		return verdict{}, err
	}
	status, body, err := s.World.AsClient(ctx, tenant, "https://"+testnet.SpireIP+":8881/v2.1/agents/"+uuid)
	if err != nil {
		return verdict{}, err
	}
	if status != http.StatusOK {
		return verdict{}, fmt.Errorf("the verifier responded with %d %s", status, body)
	}
	var response struct{ Results verdict }
	err = json.Unmarshal(body, &response)
	return response.Results, err
}

func (s *Story) awaitVerdict(ctx context.Context, wanted func(verdict) bool) (last verdict, err error) {
	err = await(ctx, func(ctx context.Context) (err error) {
		last, err = s.verdict(ctx)
		if err == nil && !wanted(last) {
			err = fmt.Errorf("the verifier still reports %+v", last)
		}
		return err
	})
	return last, err
}

// awaitHost waits until omen host shows auth with this state and this Keylime state.
func (s *Story) awaitHost(ctx context.Context, state, keylimeState string) error {
	return await(ctx, func(ctx context.Context) error {
		result, err := s.operator.Types(ctx, "omen host auth --output json")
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

// await repeats check until it succeeds, for at most verdictTimeout.
func await(ctx context.Context, check func(context.Context) error) error {
	deadline, cancel := context.WithTimeout(ctx, verdictTimeout)
	defer cancel()
	// check gets the outer context, so that a timeout returns its last real error.
	return wait.Poll(deadline, func(context.Context) error { return check(ctx) })
}
