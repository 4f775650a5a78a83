// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"testing"

	"funlab.casa/omen/internal/shared/report"
)

func TestKeylimeSettingsRemoval(t *testing.T) {
	const pullHost = "[host.a]\nagent = \"a.test\"\n"
	configuredReport := report.Report{Document: "joined", KeylimeSettings: map[string]string{"registrar": "10.0.0.9", "address": "a.test"}}
	pushAgentReport := report.Report{Document: "joined", PushAgent: true}
	for name, tc := range map[string]struct {
		file     string
		reported report.Report
		prune    bool
		want     []string
	}{
		"a new value replaces the old one": {file: pullHost + "attest = true\n", reported: configuredReport, prune: true},
		"attest is removed":                {file: pullHost, reported: configuredReport},
		"attest is off":                    {file: pullHost + "attest = false\n", reported: configuredReport},
		"pruned":                           {file: pullHost, reported: configuredReport, prune: true, want: []string{"no-keylime:registrar", "no-keylime:address"}},
		"a push agent added by hand":       {file: "[host.a]\n", reported: pushAgentReport, prune: true},
		"push_agent is off":                {file: "[host.a]\npush_agent = false\n", reported: pushAgentReport, want: []string{"no-keylime-push-agent"}},
		"a pull agent replaces it":         {file: pullHost, reported: pushAgentReport, want: []string{"no-keylime-push-agent"}},
	} {
		c := &comparison{options: Options{Prune: tc.prune}, diff: new(Diff)}
		if got := c.argsToNegate(mustParse(t, keylimeServerFile+tc.file).Find("a"), &tc.reported, grantPlan{}); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestOnlyEndOfAttestationAdvisesCopyingSettings(t *testing.T) {
	r := &report.Report{Document: "joined", KeylimeSettings: map[string]string{"verifier": "10.0.0.9", "address": "a.test"}}
	for lines, want := range map[string]int{"push_agent = true\nattest = 'base'": 0, "agent = 'a.test'\nattest = true": 0, "agent = 'a.test'": 1} {
		c := &comparison{options: Options{Prune: true}, diff: new(Diff)}
		c.argsToNegate(mustParse(t, keylimeServerFile+"[host.a]\n"+lines).Find("a"), r, grantPlan{})
		if len(c.diff.Warnings) != want {
			t.Errorf("%q: got %q", lines, c.diff.Warnings)
		}
	}
}
