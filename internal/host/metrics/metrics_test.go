// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"bytes"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
)

var noon = time.Date(2026, 8, 22, 12, 0, 0, 0, time.UTC)

// testState returns an agent state that has a value for every gauge.
func testState() agent.State {
	s := &agent.Status{
		LastAttempt: noon.Add(-time.Hour), LastSuccess: noon.Add(-2 * time.Hour), Clock: &agent.Clock{Offset: -2 * time.Second}, NextRenewal: noon.Add(time.Hour), CooldownUntil: noon.Add(3 * time.Hour)}
	s.Certificates = []agent.Certificate{
		{Name: "verifier", Serial: "01", NotBefore: noon.Add(-time.Hour), NotAfter: noon.Add(23 * time.Hour)},
		{Name: "tenant", Serial: "02", NotBefore: noon, NotAfter: noon.Add(24 * time.Hour), NotGiven: true, Key: agent.KeyStatus{NotUnsealed: true}},
		{Name: "absent"},
	}
	s.Authorities = map[string][]trust.Authority{"verifier": {{Name: "CA", NotAfter: noon.Add(time.Hour)}, {Name: "Root", NotAfter: noon.Add(2 * time.Hour)}}}
	s.Alarms = []agent.Alarm{{Kind: agent.AlarmNotServed, Level: alarm.Warning, Certificate: "verifier"}, {Kind: agent.AlarmNotServed, Level: alarm.Info}}
	return agent.State{
		Time: noon, Status: s, Served: map[string]bool{"verifier": false}, TPM: &host.Condition{FailedTries: 3, MaxTries: 31},
	}
}

// parseFamilies parses the output of m.Text as a Prometheus server would.
func parseFamilies(t *testing.T, m *Metrics) map[string]*dto.MetricFamily {
	t.Helper()
	text, err := m.Text()
	if err != nil {
		t.Fatal(err)
	}
	parser := expfmt.NewTextParser(model.LegacyValidation)
	parsed, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	return parsed
}

// wantLines checks that the output of m.Text contains each of the given lines.
func wantLines(t *testing.T, m *Metrics, lines ...string) {
	t.Helper()
	text, err := m.Text()
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Split(string(text), "\n")
	for _, line := range lines {
		if !slices.Contains(got, line) {
			t.Errorf("no %q in\n%s", line, text)
		}
	}
}

func TestGaugesReflectState(t *testing.T) {
	m := New("v1.2.3", "", slog.New(slog.DiscardHandler))
	m.ObserveState(testState())
	wantLines(t, m,
		`omen_certificate_not_after_timestamp_seconds{certificate="verifier"} 1.7874828e+09`,
		`omen_certificate_not_before_timestamp_seconds{certificate="tenant"} 1.7874e+09`,
		`omen_certificate_key_given_out{certificate="verifier"} 1`,
		`omen_certificate_key_given_out{certificate="tenant"} 0`,
		`omen_certificate_served{certificate="verifier"} 0`,
		`omen_ca_not_after_timestamp_seconds{ca="1",certificate="verifier"} 1.7874036e+09`,
		`omen_ca_not_after_timestamp_seconds{ca="2",certificate="verifier"} 1.7874072e+09`,
		`omen_set_unproven 0`,
		`omen_alarm_level{kind="served"} 2`, `omen_alarm_level{kind="clock"} 0`,
		`omen_last_attempt_timestamp_seconds 1.7873964e+09`, `omen_last_success_timestamp_seconds 1.7873928e+09`,
		`omen_next_renewal_timestamp_seconds 1.7874108e+09`, `omen_held_until_timestamp_seconds 1.7874108e+09`,
		`omen_observed_timestamp_seconds 1.7874e+09`, `omen_clock_offset_seconds -2`,
		`omen_tpm_lockout_failures 3`, `omen_tpm_lockout_failures_max 31`, `omen_tpm_locked_out 0`,
	)
	if text, err := m.Text(); err != nil || bytes.Contains(text, []byte("absent")) {
		t.Errorf("a certificate that is not installed has metrics: %s", text)
	}
	if family := parseFamilies(t, m)["omen_build_info"]; family == nil || !strings.Contains(family.String(), "v1.2.3") {
		t.Errorf("%v", family)
	}
}

// TestUnknownValuesAreOmitted checks that an unknown value produces no sample, instead of a
// misleading zero.
func TestUnknownValuesAreOmitted(t *testing.T) {
	m := New("v", "", slog.New(slog.DiscardHandler))
	before := parseFamilies(t, m)
	s := testState()
	s.TPM, s.Clock, s.LastSuccess = nil, nil, time.Time{}
	m.ObserveState(s)
	after := parseFamilies(t, m)
	for _, name := range []string{"omen_tpm_lockout_failures", "omen_tpm_locked_out", "omen_clock_offset_seconds", "omen_last_success_timestamp_seconds"} {
		if before[name] != nil || after[name] != nil {
			t.Errorf("%s is shown", name)
		}
	}
	if before["omen_observed_timestamp_seconds"] != nil || after["omen_observed_timestamp_seconds"] == nil {
		t.Error("omen_observed_timestamp_seconds must appear only after the first state")
	}
}

func TestAttemptsAreCounted(t *testing.T) {
	m := New("v", "", slog.New(slog.DiscardHandler))
	wantLines(t, m, `omen_renewals_total{result="success",step="probe"} 0`, `omen_renewals_total{result="refused",step="login"} 0`, `omen_attestation_refused_total{rule="clone"} 0`)
	durations := map[agent.Step]time.Duration{agent.StepTPM: 1500 * time.Millisecond}
	for range 2 {
		m.ObserveAttempt(agent.Attempt{Result: agent.RenewalSucceeded, Step: agent.StepProbe, Durations: durations, Commands: map[string]int{"Quote": 1, "NV_Read": 4}})
	}
	m.ObserveAttempt(agent.Attempt{Result: agent.RenewalRefused, Step: agent.StepLogin, Rule: attest.RuleBootPolicy})
	m.ObserveAttempt(agent.Attempt{Result: agent.RenewalFailed})
	wantLines(t, m,
		`omen_renewals_total{result="success",step="probe"} 2`, `omen_renewals_total{result="refused",step="login"} 1`, `omen_renewals_total{result="failed",step="none"} 1`,
		`omen_attestation_refused_total{rule="boot-policy"} 1`, `omen_renewal_duration_seconds{step="tpm"} 1.5`,
		`omen_tpm_commands_total{command="Quote"} 2`, `omen_tpm_commands_total{command="NV_Read"} 8`)
}

// TestUnknownRulesShareOneSeries checks that a server cannot create new series by rejecting logins
// with arbitrary rule names.
func TestUnknownRulesShareOneSeries(t *testing.T) {
	m := New("v", "", slog.New(slog.DiscardHandler))
	before := len(parseFamilies(t, m)["omen_attestation_refused_total"].Metric)
	for _, rule := range []attest.Rule{"all-is-lost", "x", "boot-policy-2"} {
		m.ObserveAttempt(agent.Attempt{Result: agent.RenewalRefused, Step: agent.StepLogin, Rule: rule})
	}
	wantLines(t, m, `omen_attestation_refused_total{rule="other"} 3`)
	if after := len(parseFamilies(t, m)["omen_attestation_refused_total"].Metric); after != before+1 || before != len(attest.Rules()) {
		t.Errorf("%d series, before %d", after, before)
	}
}

// TestConcurrentScrapeAndUpdate checks that scrapes succeed and no count is lost while the metrics
// are being updated.
func TestConcurrentScrapeAndUpdate(t *testing.T) {
	m := New("v", "", slog.New(slog.DiscardHandler))
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 20 {
				m.ObserveState(testState())
				m.ObserveAttempt(agent.Attempt{Result: agent.RenewalSucceeded, Step: agent.StepProbe})
				if _, err := m.Text(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	wantLines(t, m, `omen_renewals_total{result="success",step="probe"} 80`)
}

// TestFamiliesListsAllExportedMetrics checks that Families lists exactly the metrics that a scrape
// returns, with the same types, help strings and labels.
func TestFamiliesListsAllExportedMetrics(t *testing.T) {
	m := New("v", "", slog.New(slog.DiscardHandler))
	state := testState()
	state.Restriction = "unreachable"
	m.ObserveState(state)
	m.AddKeylimeStates(func() map[string]string { return map[string]string{"node1": "attested", "node2": "failing"} })
	wantLines(t, m, `omen_restricted{cause="unreachable"} 1`, `omen_keylime_attested{host="node1",state="attested"} 1`, `omen_keylime_attested{host="node2",state="failing"} 0`)
	m.ObserveAttempt(agent.Attempt{Result: agent.RenewalSucceeded, Step: agent.StepProbe, Durations: map[agent.Step]time.Duration{agent.StepTPM: 1}, Commands: map[string]int{"Quote": 1}})
	exported := parseFamilies(t, m)
	for _, family := range Families() {
		got := exported[family.Name]
		if got == nil || strings.ToLower(got.GetType().String()) != string(family.Type) || got.GetHelp() != family.Help {
			t.Errorf("%+v: %v", family, got)
			continue
		}
		var labels []string
		for _, label := range got.Metric[0].Label {
			labels = append(labels, label.GetName())
		}
		if want := slices.Sorted(slices.Values(family.Labels)); !slices.Equal(labels, want) {
			t.Errorf("%s: labels %v, not %v", family.Name, labels, want)
		}
	}
	if len(exported) != len(Families()) {
		t.Errorf("%d families, %d in the list", len(exported), len(Families()))
	}
}
