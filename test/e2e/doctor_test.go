// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestDoctorPassesOnHealthyHosts checks that "omen-agent doctor" finds no problem on the two
// Keylime hosts, and skips only inapplicable checks. Warnings are allowed only for known weaknesses
// of the test environment, such as the missing event log.
func TestDoctorPassesOnHealthyHosts(t *testing.T) {
	ctx, env := sharedEnv(t)
	for _, h := range []*testnet.Host{env.Spire, env.Auth} {
		result := runAgent(ctx, t, h, "--output", "json", "doctor")
		if result.Code != 0 {
			t.Error(result.ExitCodeError(h, 0))
		}
		var results []doctor.Result
		must.OK(t, json.Unmarshal([]byte(result.Stdout), &results))
		// The memory check warns if the machine that runs the test uses swap.
		allowedWarnings := []string{"keylime-agent-identity", "keylime-ima", "tpm-measurements", "tpm-event-log", "memory"}
		notApplicable := []string{"tpm-accepted", "keylime-units", "keylime-agent-pins", "spire-server", "agent-service", "unseal-service", "daemon-reload", "metrics-textfile", "metrics-listen", "sinks", "workload-api", "secrets", "alarm", "replaced-files", "stray-programs"}
		if h == env.Spire {
			notApplicable = append(notApplicable, "keylime-agent-version", "keylime-agent-address", "keylime-agent-identity", "keylime-agent-tpm", "keylime-ima")
		}
		for _, r := range results {
			ok := r.Status == doctor.OK || r.Status == doctor.Warning && slices.Contains(allowedWarnings, r.Check) ||
				r.Status == doctor.NotApplicable && slices.Contains(notApplicable, r.Check)
			if !ok {
				t.Errorf("%s: %+v", h.Name, r)
			}
		}
	}
}

// runDoctor runs command with the arguments "--output json doctor". It returns the exit code and
// the hints of the failed checks, keyed by check name.
func runDoctor(ctx context.Context, t *testing.T, h *testnet.Host, command ...string) (problems map[string]string, code int) {
	t.Helper()
	result := must.Get(h.Run(ctx, command[0], append(command[1:], "--output", "json", "doctor")...))(t)
	var results []doctor.Result
	must.OK(t, json.Unmarshal([]byte(result.Stdout), &results))
	problems = map[string]string{}
	for _, r := range results {
		if r.Status == doctor.Problem {
			problems[r.Check] = r.Hint
		}
	}
	return problems, result.Code
}

// TestDoctorReportsOnlyRootCause breaks one thing at a time on a healthy host. "omen-agent doctor"
// must report that problem, but not the dependent checks that the problem prevents from running.
func TestDoctorReportsOnlyRootCause(t *testing.T) {
	ctx, env := sharedEnv(t)
	const program = "/usr/bin/omen-agent"
	text := string(must.Get(env.Auth.ReadFile(testnet.AgentConfig))(t))
	fileCount := 0
	withChangedConfig := func(old, replacement string) []string {
		t.Helper()
		fileCount++
		file := fmt.Sprintf("/etc/omen-agent/changed-%d.toml", fileCount)
		if !strings.Contains(text, old) {
			t.Fatalf("agent.toml does not contain %q:\n%s", old, text)
		}
		must.OK(t, env.Auth.WriteFile(file, []byte(strings.Replace(text, old, replacement, 1)), 0o644))
		return []string{program, "--config", file}
	}
	ca := must.Get(env.Auth.ReadFile("/etc/omen-agent/book-of-omens-root.pem"))(t)
	must.OK(t, env.Auth.WriteFile("/etc/omen-agent/another-ca.pem", ca, 0o644))
	for name, tc := range map[string]struct {
		command  []string
		code     int
		problems []string
	}{
		"nothing is wrong":                {[]string{program}, 0, nil},
		"another CA is trusted":           {withChangedConfig("openbao-ca.pem", "another-ca.pem"), 4, []string{"openbao-tls"}},
		"connection refused":              {withChangedConfig(":8200", ":8201"), 4, []string{"openbao-reachable"}},
		"the auth path is wrong":          {withChangedConfig(`auth_path`, "auth_path = \"auth/none\"\n# "), 3, []string{"auth-mount"}},
		"the role is wrong":               {withChangedConfig(`role`, "role = \"none\"\n# "), 3, []string{"auth-role"}},
		"run by an unprivileged user":     {append([]string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}, program), 2, []string{"root", "tpm-device"}},
		"there is no agent.toml":          {[]string{program, "--config", "/etc/omen-agent/none.toml"}, 2, []string{"configuration", "tpm-device"}},
		"agent.toml is not TOML":          {withChangedConfig("[tpm]", "[tpm"), 2, []string{"configuration", "tpm-device"}},
		"agent.toml has a misspelled key": {withChangedConfig("common_name", "comon_name"), 2, []string{"configuration"}},
	} {
		problems, code := runDoctor(ctx, t, env.Auth, tc.command...)
		if got := slices.Sorted(maps.Keys(problems)); code != tc.code || !slices.Equal(got, tc.problems) {
			t.Errorf("%s: exit code %d, problems %v", name, code, problems)
		}
	}
}
