// SPDX-License-Identifier: Apache-2.0

package prometheus

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/metrics"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/testnet"
)

const distDir = "../../dist"

// runPromtool runs promtool with input on stdin, and returns its combined output.
func runPromtool(t *testing.T, input []byte, args ...string) (string, error) {
	t.Helper()
	testenv.Require(t, testnet.Setup())
	tools, err := testnet.FindTools()
	must.OK(t, err)
	path, err := tools.Promtool()
	must.OK(t, err)
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Stdin = bytes.NewReader(input)
	output, err := cmd.CombinedOutput()
	return string(output), err
}

func TestRulesPassLint(t *testing.T) {
	if output, err := runPromtool(t, nil, "check", "rules", "--lint=all", "--lint-fatal", filepath.Join(distDir, "prometheus/omen.rules.yml")); err != nil {
		t.Errorf("%v\n%s", err, output)
	}
}

func TestAlertRulesPassTheirUnitTests(t *testing.T) {
	if output, err := runPromtool(t, nil, "test", "rules", filepath.Join(distDir, "prometheus/omen.rules.test.yml")); err != nil {
		t.Errorf("%v\n%s", err, output)
	}
}

// TestAlertTestsDetectChangedThreshold checks that the unit tests of the alert rules are able
// to fail.
func TestAlertTestsDetectChangedThreshold(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"omen.rules.yml", "omen.rules.test.yml"} {
		text, err := os.ReadFile(filepath.Join(distDir, "prometheus", name))
		must.OK(t, err)
		must.OK(t, os.WriteFile(filepath.Join(dir, name), bytes.ReplaceAll(text, []byte("< 0.2"), []byte("< 0.3")), 0o600))
	}
	if output, err := runPromtool(t, nil, "test", "rules", filepath.Join(dir, "omen.rules.test.yml")); err == nil {
		t.Errorf("the unit tests passed with a changed threshold:\n%s", output)
	}
}

func TestDashboardQueriesParse(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(distDir, "grafana/omen.json"))
	must.OK(t, err)
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	must.OK(t, json.Unmarshal(text, &dashboard))
	var rules strings.Builder
	rules.WriteString("groups:\n  - name: dashboard\n    rules:\n")
	queries := 0
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries++
			fmt.Fprintf(&rules, "      - record: query:%d\n        expr: %q\n", queries, strings.ReplaceAll(target.Expr, "$instance", ".*"))
		}
		if len(panel.Targets) == 0 {
			t.Errorf("panel %s has no query", panel.Title)
		}
	}
	path := filepath.Join(t.TempDir(), "rules.yml")
	must.OK(t, os.WriteFile(path, []byte(rules.String()), 0o600))
	if output, err := runPromtool(t, nil, "check", "rules", path); err != nil || !strings.Contains(output, fmt.Sprintf("%d rules found", queries)) {
		t.Errorf("%v\n%s\n%s", err, output, rules.String())
	}
}

// TestMetricsPassLint checks that promtool accepts the name, type and help text of every metric.
func TestMetricsPassLint(t *testing.T) {
	m := metrics.New("v0.1.0", "", slog.New(slog.DiscardHandler))
	now := time.Now()
	s := &agent.Status{LastAttempt: now, LastSuccess: now, Clock: &agent.Clock{}, NextRenewal: now}
	s.Certificates = []agent.Certificate{{Name: "verifier", Serial: "01", NotAfter: now}}
	s.Authorities = map[string][]trust.Authority{"verifier": {{Name: "CA", NotAfter: now}}}
	s.Restriction = "unreachable"
	m.AddKeylimeStates(func() map[string]string { return map[string]string{"node1": "attested"} })
	m.ObserveState(agent.State{Time: now, Status: s, Served: map[string]bool{"verifier": true}, TPM: new(host.Condition)})
	m.ObserveAttempt(agent.Attempt{Result: agent.RenewalSucceeded, Step: agent.StepProbe, Durations: map[agent.Step]time.Duration{agent.StepTPM: 1}, Commands: map[string]int{"Quote": 1}})
	text, err := m.Text()
	must.OK(t, err)
	missing := slices.DeleteFunc(metrics.Families(), func(f metrics.Family) bool { return bytes.Contains(text, []byte("# TYPE "+f.Name+" ")) })
	if len(missing) > 0 {
		t.Fatalf("these metrics are missing from the sample: %v", missing)
	}
	if output, err := runPromtool(t, text, "check", "metrics"); err != nil || output != "" {
		t.Errorf("%v\n%s", err, output)
	}
	if output, err := runPromtool(t, append(text, "omen_bad_total 1\n"...), "check", "metrics"); err == nil {
		t.Errorf("a metric without help passes: %s", output)
	}
}
