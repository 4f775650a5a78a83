// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/metrics"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	rulesFile     = "dist/prometheus/omen.rules.yml"
	rulesTestFile = "dist/prometheus/omen.rules.test.yml"
	dashboardFile = "dist/grafana/omen.json"
)

func TestJournalEventsAreDocumented(t *testing.T) {
	body := findSection(t, readFile(t, metricsDoc), "## Journal")
	for _, event := range agent.Events() {
		if !slices.Contains(codeSpans(blankCodeBlocks(body)), string(event)) {
			t.Errorf("the event %s is not documented", event)
		}
	}
	if !strings.Contains(body, "OMEN_EVENT="+string(agent.EventRefused)) {
		t.Error("the example does not filter by an event")
	}
}

// TestAlarmKindsAreDocumented checks that the table of alarms has exactly one row for each kind of
// alarm.
func TestAlarmKindsAreDocumented(t *testing.T) {
	body := findSection(t, readFile(t, metricsDoc), "## Alarms")
	kinds := append(agent.AlarmKinds(), agent.AlarmTest)
	for _, kind := range kinds {
		if findRow(body, string(kind)) == nil {
			t.Errorf("no row for %s", kind)
		}
	}
	if got := len(tableRows(body)) - 2; got != len(kinds) {
		t.Errorf("%d rows for %d kinds", got, len(kinds))
	}
}

// alertRules returns the text of each Prometheus alert rule, keyed by alert name.
func alertRules(t *testing.T) map[string]string {
	t.Helper()
	found := map[string]string{}
	for block := range strings.SplitSeq(readFile(t, rulesFile), "- alert: ") {
		if name, rest, ok := strings.Cut(block, "\n"); ok && !strings.Contains(name, "#") {
			found[name] = rest
		}
	}
	if len(found) < 7 {
		t.Fatalf("alerts: %v", found)
	}
	return found
}

// TestAlertsHaveRunbooksAndTests checks that every alert has a summary, a severity, a runbook in
// the reference, and a unit test in which it fires.
func TestAlertsHaveRunbooksAndTests(t *testing.T) {
	runbooks := subheadings(findSection(t, readFile(t, metricsDoc), "## Prometheus alerts"))
	tests := readFile(t, rulesTestFile)
	for name, rule := range alertRules(t) {
		if !strings.Contains(rule, "runbook: "+metricsDoc+"#"+strings.ToLower(name)+"\n") || !slices.Contains(runbooks, name) {
			t.Errorf("%s has no runbook, or no link to it", name)
		}
		if !strings.Contains(rule, "summary: \"") || !strings.Contains(rule, "severity: ") {
			t.Errorf("%s has no summary or no severity", name)
		}
		if !regexp.MustCompile(`alertname: ` + name + `\n\s+exp_alerts:\n\s+- exp_labels`).MatchString(tests) {
			t.Errorf("%s: no test in which it fires", name)
		}
	}
	for _, name := range runbooks {
		if alertRules(t)[name] == "" {
			t.Errorf("%s is not an alert", name)
		}
	}
}

var metricNamePattern = regexp.MustCompile(`\bomen_[a-z0-9_]+`)

func TestRulesAndDashboardUseExistingMetrics(t *testing.T) {
	known := map[string]bool{}
	for _, family := range metrics.Families() {
		known[family.Name] = true
	}
	for _, file := range []string{rulesFile, rulesTestFile, dashboardFile} {
		found := metricNamePattern.FindAllString(readFile(t, file), -1)
		if len(found) < 5 {
			t.Errorf("%s uses only the metrics %v", file, found)
		}
		for _, name := range found {
			if !known[name] {
				t.Errorf("%s: %s is not an exported metric", file, name)
			}
		}
	}
}

var legendLabelPattern = regexp.MustCompile(`\{\{\s*(\w+)\s*\}\}`)

// TestDashboardPanelsAreComplete checks that each panel has a title and a description, filters by
// the selected hosts, and uses only existing labels in its legend.
func TestDashboardPanelsAreComplete(t *testing.T) {
	var dashboard struct {
		Panels []struct {
			Title, Description string
			Targets            []struct{ Expr, LegendFormat string }
		}
		Templating struct{ List []struct{ Name string } }
	}
	must.OK(t, json.Unmarshal([]byte(readFile(t, dashboardFile)), &dashboard))
	labels := []string{"instance"}
	for _, family := range metrics.Families() {
		labels = append(labels, family.Labels...)
	}
	for _, panel := range dashboard.Panels {
		if panel.Title == "" || panel.Description == "" || len(panel.Targets) == 0 {
			t.Errorf("%q: description %q, %d queries", panel.Title, panel.Description, len(panel.Targets))
		}
		for _, target := range panel.Targets {
			if !strings.Contains(target.Expr, `{instance=~"$instance"}`) {
				t.Errorf("%s does not filter by host: %s", panel.Title, target.Expr)
			}
			for _, label := range legendLabelPattern.FindAllStringSubmatch(target.LegendFormat, -1) {
				if !slices.Contains(labels, label[1]) {
					t.Errorf("%s: no metric has a label %s", panel.Title, label[1])
				}
			}
		}
	}
	if len(dashboard.Panels) < 8 || len(dashboard.Templating.List) != 2 {
		t.Errorf("%d panels, %d variables", len(dashboard.Panels), len(dashboard.Templating.List))
	}
}
