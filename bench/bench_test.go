// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestSelectGroups checks that groups are selected by name, in the order given.
func TestSelectGroups(t *testing.T) {
	for only, want := range map[string]string{
		"":                  strings.TrimSuffix(groupNames(groups), ", reports, herd-10000, fleet-10000, scale"),
		"scale":             "scale",
		"herd":              "herd",
		"herd,verification": "herd, verification",
	} {
		selected, err := selectGroups(only)
		var got []string
		for _, g := range selected {
			got = append(got, g.name)
		}
		if err != nil || strings.Join(got, ", ") != want {
			t.Errorf("selectGroups(%q) = %q, %v", only, got, err)
		}
	}
	if _, err := selectGroups("herd,null"); err == nil || !strings.Contains(err.Error(), groupNames(groups)) {
		t.Errorf("unknown group: got error %v", err)
	}
}

func TestWriteTable(t *testing.T) {
	b := &bench{metrics: map[string]float64{"low": 0.5, "high": 3, "plain": 123456, "zero": 0}}
	var out strings.Builder
	b.writeTable(&out, section{title: "T", intro: "I.", metrics: []namedMetric{
		{"low", atLeast(0.85, "a")}, {"high", atMost(4, "b")}, {"plain", noTarget("c")}, {"zero", atMost(0, "d")}, {"absent", noTarget("e")},
	}})
	want := "\n## T\n\nI.\n\n| Figure | Value | Target | Meaning |\n|---|---|---|---|\n" +
		"| `low` | 0.5 | ≥ 0.85: **missed** | a |\n| `high` | 3 | ≤ 4: met | b |\n| `plain` | 123000 |  | c |\n| `zero` | 0 | ≤ 0: met | d |\n"
	if out.String() != want {
		t.Errorf("table\n%s\nwant\n%s", out.String(), want)
	}
}

func TestRunReplacesOnlyTheGroupsThatSucceed(t *testing.T) {
	tools := testnet.Tools{Module: t.TempDir()}
	must.OK(t, os.Mkdir(filepath.Join(tools.Module, "bench"), 0o755))
	earlier := &bench{
		tools:   tools,
		metrics: map[string]float64{"plan_over_records": 1, "herd_1000_seconds": 2, "fleet_10000_plan_seconds": 3},
		notes:   []string{"plan: old", "herd: old", "fleet-10000: old"},
		runs:    map[string]string{"plan": "earlier", "herd": "earlier", "fleet-10000": "earlier"},
	}
	must.OK(t, earlier.writeResults())
	load := func() *bench {
		b := &bench{tools: tools, version: "v1.2.3", metrics: map[string]float64{}, runs: map[string]string{}}
		must.OK(t, b.loadPreviousResults())
		return b
	}
	fake := func(name, metric string, err error) group {
		return group{name: name, measure: func(_ context.Context, b *bench) (map[string]float64, error) {
			b.notef("new")
			return map[string]float64{metric: 9}, err
		}}
	}

	b := load()
	selected := []group{fake("herd", "herd_1000_seconds", errors.New("broken")), fake("plan", "plan_over_records", nil)}
	if err := b.measure(t.Context(), selected, b.writeResults); err == nil || err.Error() != "the group herd failed" {
		t.Errorf("got error %v", err)
	}

	if got, want := load().notes, []string{"herd: old", "fleet-10000: old", "plan: new"}; !slices.Equal(got, want) {
		t.Errorf("notes = %q, want %q", got, want)
	}
	page := string(must.Get(os.ReadFile(filepath.Join(tools.Module, "bench", "RESULTS.md")))(t))
	for _, want := range []string{
		"| `plan_over_records` | 9 |", "| `herd_1000_seconds` | 2 |", "| `fleet_10000_plan_seconds` | 3 |",
		"- `make bench ONLY=plan`: 2", ", Omen v1.2.3, ", "- `make bench ONLY=herd,fleet-10000`: earlier.\n",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("want %q in:\n%s", want, page)
		}
	}
}

func TestWholeRunsAreNamedByTheirTargets(t *testing.T) {
	b := &bench{runs: map[string]string{}}
	for _, g := range defaultGroups() {
		b.runs[g.name] = "first"
	}
	for _, g := range scaleGroups() {
		b.runs[g.name] = "second"
	}
	var out strings.Builder
	b.writeRuns(&out)
	if want := "- `make bench`: first.\n- `make bench-scale`: second.\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

// Metric names must be unique across sections, because results.json is a flat map.
func TestMetricDefinitions(t *testing.T) {
	seen := map[string]bool{}
	for _, s := range sections {
		for _, f := range s.metrics {
			if seen[f.name] || f.description == "" {
				t.Errorf("metric %q is a duplicate or has no description", f.name)
			}
			seen[f.name] = true
		}
	}
}

func TestMissedTargetIsAnError(t *testing.T) {
	for value, wantErr := range map[float64]bool{0.85: false, 0.84: true, math.NaN(): true} {
		b := &bench{metrics: map[string]float64{"login_over_null_single_c1": value}}
		if err := b.checkTargets(); (err != nil) != wantErr {
			t.Errorf("%g: got error %v", value, err)
		}
	}
}

func TestRenewalIsJudgedAgainstNullPlugin(t *testing.T) {
	for _, metric := range []string{"renewal_over_null_raft3_c1", "renewal_over_null_raft3_c16"} {
		for overNull, wantErr := range map[float64]bool{0.85: false, 0.84: true} {
			b := &bench{metrics: map[string]float64{metric: overNull, "renewal_over_approle_issue_raft3_c16": 1}}
			if err := b.checkTargets(); (err != nil) != wantErr {
				t.Errorf("%s = %g: got error %v", metric, overNull, err)
			}
		}
	}
}
