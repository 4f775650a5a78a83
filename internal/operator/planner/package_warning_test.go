// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestPackageWarningsNameEveryPolicyAtRisk(t *testing.T) {
	upgrade := Options{Version: "0.3.0"}
	managed := keylimestate.Record{Settings: &keylimestate.Settings{Policy: "base"}}
	kept := keylimestate.Record{Binding: &keylimestate.Binding{ManualPolicies: keylimestate.Policies{Runtime: "omen-kept-1"}}}
	manual := keylimestate.Record{Status: keylimestate.Status{Agent: keylimestate.Agent{UUID: "a", Added: true, HasRuntimePolicy: true}}}
	for name, tc := range map[string]struct {
		line     string
		record   keylimestate.Record
		options  Options
		policies []string
	}{
		"named policy":   {line: `attest = "base"`, record: managed, options: upgrade, policies: []string{"base"}},
		"changed policy": {line: `attest = "next"`, record: managed, options: upgrade, policies: []string{"base", "next"}},
		"drifted policy": {line: `attest = "base"`, record: keylimestate.Record{Status: keylimestate.Status{Findings: keylimestate.Findings{Policy: "old"}}}, options: upgrade, policies: []string{"base", "old"}},
		"kept policy":    {line: `attest = true`, record: kept, options: upgrade, policies: []string{"omen-kept-1"}},
		"manual policy":  {line: ``, record: manual, options: upgrade, policies: []string{"POLICY"}},
		"identity only":  {line: `attest = true`, record: keylimestate.Record{}, options: upgrade},
		"no upgrade":     {line: `attest = "base"`, record: managed, options: Options{NamedHosts: []string{"auth"}}},
		"no SSH":         {line: `attest = "base"`, record: managed, options: Options{Version: "0.3.0", NoSSH: true}},
	} {
		observed := newObservedWithKeylime([]keylimestate.Host{{Name: "auth", Active: true, Record: tc.record}})
		observed.Hosts["auth"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}, LastSeen: time.Now()}
		diff := mustCompare(t, mustParse(t, keylimeFleetFile+tc.line), observed, tc.options)
		var got, want []string
		for _, warning := range diff.PackageWarnings([]string{"new agent.deb", "agent.rpm"}) {
			got = append(got, warning.Command)
		}
		for _, policy := range tc.policies {
			want = append(want, "omen runtime-policy add "+policy+" 'new agent.deb' agent.rpm")
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
		if warnings := diff.PackageWarnings(nil); warnings != nil {
			t.Errorf("%s: got %v without a package", name, warnings)
		}
	}
}
