// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// writeResults writes bench/results.json and bench/RESULTS.md.
func (b *bench) writeResults(markdown string) error {
	data, err := json.MarshalIndent(b.metrics, "", "  ")
	if err != nil {
		return err
	}
	dir := filepath.Join(b.tools.Module, "bench")
	if err := os.WriteFile(filepath.Join(dir, "results.json"), append(data, '\n'), 0o644); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "RESULTS.md"), []byte(markdown), 0o644)
}

// loadPreviousResults loads the metrics from results.json. It adds a note to the report that lists
// the groups whose results are carried over.
func (b *bench) loadPreviousResults(measuredGroups []group) error {
	data, err := os.ReadFile(filepath.Join(b.tools.Module, "bench", "results.json"))
	if err != nil {
		return err
	}
	var reusedGroups []string
	for _, g := range groups {
		if !g.optIn && !slices.ContainsFunc(measuredGroups, func(m group) bool { return m.name == g.name }) {
			reusedGroups = append(reusedGroups, g.name)
		}
	}
	if len(reusedGroups) > 0 {
		b.notes = append(b.notes, "of an earlier run: "+strings.Join(reusedGroups, ", "))
	}
	return json.Unmarshal(data, &b.metrics)
}

// renderMarkdown returns the results in the format of RESULTS.md.
func (b *bench) renderMarkdown(ctx context.Context) string {
	var out strings.Builder
	out.WriteString("# Measurements\n\n")
	out.WriteString(describeMachine(ctx, b.dataDir))
	out.WriteString("\nRepeat with `make bench`, or a part of it in minutes with `make bench-short`. " +
		"Each ratio is the median of pairs taken in turn in one run; absolute figures belong to this machine.\n")
	if b.short {
		out.WriteString("\nThis was a short run: fewer groups, pairs and hosts. Its ratios vary more than those of a full run.\n")
	}
	for _, s := range sections {
		b.writeTable(&out, s)
	}
	if len(b.notes) > 0 {
		out.WriteString("\n## Beside the figures\n\n")
	}
	for _, line := range b.notes {
		fmt.Fprintf(&out, "- %s\n", line)
	}
	return out.String()
}

func (b *bench) writeTable(out *strings.Builder, s section) {
	header := fmt.Sprintf("\n## %s\n\n%s\n\n| figure | value | wanted | meaning |\n|---|---|---|---|\n", s.title, s.intro)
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
