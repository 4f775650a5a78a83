// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// writeResults writes bench/results.json and bench/RESULTS.md.
func (b *bench) writeResults() error {
	results := map[string]any{"notes": b.notes, "runs": b.runs}
	for name, value := range b.metrics {
		results[name] = value
	}
	data, err := json.MarshalIndent(results, "", "  ")
	if err != nil {
		return err
	}
	dir := filepath.Join(b.tools.Module, "bench")
	if err := os.WriteFile(filepath.Join(dir, "results.json"), append(data, '\n'), 0o644); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "RESULTS.md"), []byte(b.renderMarkdown()), 0o644)
}

// loadPreviousResults loads the metrics, notes and runs from results.json.
func (b *bench) loadPreviousResults() error {
	data, err := os.ReadFile(filepath.Join(b.tools.Module, "bench", "results.json"))
	if err != nil {
		return err
	}
	var results map[string]any
	if err := json.Unmarshal(data, &results); err != nil {
		return err
	}
	for _, s := range sections {
		for _, m := range s.metrics {
			if value, ok := results[m.name].(float64); ok {
				b.metrics[m.name] = value
			}
		}
	}
	var previous struct {
		Notes []string
		Runs  map[string]string
	}
	if err := json.Unmarshal(data, &previous); err != nil {
		return err
	}
	b.notes = previous.Notes
	maps.Copy(b.runs, previous.Runs)
	return nil
}

// checkTargets returns an error that names each metric that has missed its target.
func (b *bench) checkTargets() error {
	var missed []string
	for _, s := range sections {
		for _, m := range s.metrics {
			if value, measured := b.metrics[m.name]; measured && !m.meetsTarget(value) {
				missed = append(missed, m.name+" is "+formatValue(value))
			}
		}
	}
	if len(missed) > 0 {
		return fmt.Errorf("missed targets: %s", strings.Join(missed, ", "))
	}
	return nil
}

// sizingRows lists the rows of the first table. Each format takes the value of the metric.
var sizingRows = []struct{ question, metric, format string }{
	{"Hosts that were run, with two services each", "fleet_10000_size", "%s"},
	{"Memory of OpenBao and the plugin for those hosts", "fleet_10000_server_mib", "%s MiB"},
	{"First `omen apply`, without SSH", "fleet_10000_apply_seconds", "%s s"},
	{"`omen plan`", "fleet_10000_plan_seconds", "%s s"},
	{"`omen status`", "fleet_10000_status_seconds", "%s s"},
	{"10,000 hosts replace an expired certificate at once", "herd_10000_seconds", "%s s"},
	{"Server CPU time for one check-in, about every 42 minutes", "check_in_ms", "%s ms"},
	{"The same with a secret, about every 9 minutes", "check_in_ms_secrets", "%s ms"},
	{"OpenBao's storage for 1,000 hosts, without the audit log", "fleet_1000_storage_mib", "%s MiB"},
}

func (b *bench) writeSizingTable(out *strings.Builder) {
	header := "\n## Sizing a server\n\nThe hosts are simulated, and share the machine with OpenBao. " +
		"The check-ins and the storage were measured by `make bench`, and the other rows by `make bench-scale`. The sections below give the methods.\n\n| Measured | Result |\n|---|---|\n"
	for _, row := range sizingRows {
		if value, measured := b.metrics[row.metric]; measured {
			fmt.Fprintf(out, "%s| %s | "+row.format+" |\n", header, row.question, formatValue(value))
			header = ""
		}
	}
}

// renderMarkdown returns the results in the format of RESULTS.md.
func (b *bench) renderMarkdown() string {
	var out strings.Builder
	out.WriteString("# Measurements\n\n")
	b.writeRuns(&out)
	out.WriteString("\n`make bench-short` repeats a part of the measurements in minutes. " +
		"Unless a section says otherwise, a run measures the two sides of a ratio alternately, and reports the median of those pairs. Times and sizes will differ on another machine, so compare them only within one run. [results.json](results.json) has the raw observations.\n")
	if b.short {
		out.WriteString("\nThis was a short run: fewer groups, pairs and hosts. Its ratios vary more than those of a full run.\n")
	}
	b.writeSizingTable(&out)
	for _, s := range sections {
		b.writeTable(&out, s)
	}
	return out.String()
}

// writeRuns lists each run that measured some of the metrics, with the command that repeats it.
func (b *bench) writeRuns(out *strings.Builder) {
	var runs []string
	measuredIn := map[string][]group{}
	for _, g := range groups {
		run, measured := b.runs[g.name]
		if !measured {
			continue
		}
		if !slices.Contains(runs, run) {
			runs = append(runs, run)
		}
		measuredIn[run] = append(measuredIn[run], g)
	}
	for _, run := range runs {
		fmt.Fprintf(out, "- `%s`: %s.\n", commandFor(measuredIn[run]), run)
	}
}

// commandFor returns the make command that measures these groups.
func commandFor(measured []group) string {
	names := groupNames(measured)
	switch names {
	case groupNames(defaultGroups()):
		return "make bench"
	case groupNames(scaleGroups()):
		return "make bench-scale"
	default:
		return "make bench ONLY=" + strings.ReplaceAll(names, " ", "")
	}
}

func (b *bench) writeTable(out *strings.Builder, s section) {
	header := fmt.Sprintf("\n## %s\n\n%s\n\n| Figure | Value | Target | Meaning |\n|---|---|---|---|\n", s.title, s.intro)
	for _, m := range s.metrics {
		value, measured := b.metrics[m.name]
		if !measured {
			continue
		}
		fmt.Fprintf(out, "%s| `%s` | %s | %s | %s |\n", header, m.name, formatValue(value), m.formatTarget(value), m.description)
		header = ""
	}
}

// formatValue rounds a value to three significant digits, and formats it without an exponent.
func formatValue(value float64) string {
	rounded, err := strconv.ParseFloat(fmt.Sprintf("%.3g", value), 64)
	if err != nil {
		return fmt.Sprint(value)
	}
	return strconv.FormatFloat(rounded, 'f', -1, 64)
}

// formatTarget returns the metric's target and whether value meets it, or "" if the metric has no
// target.
func (m metric) formatTarget(value float64) string {
	verdict := "met"
	if !m.meetsTarget(value) {
		verdict = "**missed**"
	}
	switch {
	case !m.hasTarget():
		return ""
	case m.min > 0:
		return fmt.Sprintf("≥ %g: %s", m.min, verdict)
	default:
		return fmt.Sprintf("≤ %g: %s", m.max, verdict)
	}
}
