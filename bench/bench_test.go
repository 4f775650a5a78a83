// SPDX-License-Identifier: Apache-2.0

package main

import (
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
		"":                  strings.TrimSuffix(groupNames(), ", reports, herd-10000, fleet-10000, scale"),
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
	if _, err := selectGroups("herd,null"); err == nil || !strings.Contains(err.Error(), groupNames()) {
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

// TestPartialRunKeepsPreviousResults checks that running only some groups keeps the stored metrics
// of the other groups. The report must include a note that lists the groups that were not rerun.
func TestPartialRunKeepsPreviousResults(t *testing.T) {
	b := &bench{metrics: map[string]float64{}, tools: testnet.Tools{Module: t.TempDir()}}
	file := filepath.Join(b.tools.Module, "bench", "results.json")
	must.OK(t, os.Mkdir(filepath.Dir(file), 0o755))
	must.OK(t, os.WriteFile(file, []byte(`{"herd_10000_seconds": 33, "notes": ["herd: kept", "plan: outdated"]}`), 0o644))
	selected, err := selectGroups("verification,single,raft3,renewal,reports,plan,steady,agent,services,keylime,firsthour,checkin,keylime-pull,programs,backup,cost,daily,status-keylime,fleet")
	if err == nil {
		err = b.loadPreviousResults(selected)
	}
	if err != nil || b.metrics["herd_10000_seconds"] != 33 || !slices.Equal(b.reusedGroups, []string{"herd"}) {
		t.Errorf("%v, %v, %v", b.metrics, b.reusedGroups, err)
	}
	if !slices.Equal(b.notes, []string{"herd: kept"}) {
		t.Errorf("notes = %q, want only those of the group that is not measured again", b.notes)
	}
}

func TestDefaultRunKeepsFiguresAndMachineOfScaleRun(t *testing.T) {
	tools := testnet.Tools{Module: t.TempDir()}
	must.OK(t, os.Mkdir(filepath.Join(tools.Module, "bench"), 0o755))
	earlier := &bench{tools: tools, metrics: map[string]float64{"fleet_10000_plan_seconds": 114}, scaleMachine: "another machine\n"}
	must.OK(t, earlier.writeResults(""))

	b := &bench{tools: tools, metrics: map[string]float64{}}
	must.OK(t, b.loadPreviousResults(must.Get(selectGroups(""))(t)))
	for _, want := range []string{"| `fleet_10000_plan_seconds` | 114 |", "or more hosts: another machine"} {
		if markdown := b.renderMarkdown(); !strings.Contains(markdown, want) {
			t.Errorf("want %q in:\n%s", want, markdown)
		}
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
