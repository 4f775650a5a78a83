// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestPackageWaitsForEveryPolicyOfHost(t *testing.T) {
	upgrade := Options{Version: "0.3.0", AllowPackage: true}
	added := keylimestate.Status{UUID: "a", Added: true}
	drifted, byHand := added, added
	drifted.Policy = "old"
	byHand.HasRuntimePolicy = true
	managed := keylimestate.Record{Settings: &keylimestate.Settings{Policy: "base"}, Status: added}
	own := added
	own.Policy = keylimestate.HostPolicyName(tpmA)
	checked := func(additions string) keylimestate.Record {
		return keylimestate.Record{Settings: &keylimestate.Settings{Policy: additions, Programs: true}, Status: own}
	}
	keptPolicies := keylimestate.Policies{Runtime: "omen-kept-1"}
	base, manual := RuntimePolicy{Name: "base"}, RuntimePolicy{Name: "a", IsManual: true}
	for name, tc := range map[string]struct {
		line    string
		record  keylimestate.Record
		options Options
		want    []RuntimePolicy
	}{
		"named policy":   {line: `attest = "base"`, record: managed, options: upgrade, want: []RuntimePolicy{base}},
		"changed policy": {line: `attest = "next"`, record: managed, options: upgrade, want: []RuntimePolicy{{Name: "next"}, base}},
		"drifted policy": {line: `attest = "base"`, record: keylimestate.Record{Status: drifted}, options: upgrade, want: []RuntimePolicy{base, {Name: "old"}}},
		"kept policy": {line: `attest = true`, record: keylimestate.Record{Status: added, Binding: &keylimestate.Binding{ManualPolicies: keptPolicies}},
			options: upgrade, want: []RuntimePolicy{{Name: "omen-kept-1"}}},
		"previous TPM's policy": {line: `attest = true`, record: keylimestate.Record{InheritedPolicies: keptPolicies},
			options: upgrade, want: []RuntimePolicy{{Name: "omen-kept-1", MayBeMissing: true}}},
		"local additions": {line: "attest = true\nattest_programs = true", record: checked(""), options: upgrade, want: []RuntimePolicy{{Name: "omen-local", IsAdditions: true}}},
		"named additions": {line: "attest = 'base'\nattest_programs = true", record: checked("base"), options: upgrade, want: []RuntimePolicy{{Name: "base", IsAdditions: true}}},
		"own policy is still enforced": {line: `attest = true`, record: keylimestate.Record{Settings: &keylimestate.Settings{}, Status: own},
			options: upgrade, want: []RuntimePolicy{{Name: own.Policy}}},
		"manual policy":     {record: keylimestate.Record{Status: byHand}, options: upgrade, want: []RuntimePolicy{manual}},
		"migration":         {line: `attest = "base"`, record: keylimestate.Record{Status: byHand}, options: upgrade, want: []RuntimePolicy{base, manual}},
		"not added yet":     {line: `attest = "base"`, options: upgrade, want: []RuntimePolicy{{Name: "base", MayBeMissing: true}}},
		"identity only":     {line: `attest = true`, record: keylimestate.Record{Status: added}, options: upgrade},
		"policy is skipped": {line: `attest = "base"`, record: managed, options: Options{Version: "0.3.0"}},
		"no SSH":            {line: `attest = "base"`, record: managed, options: Options{Version: "0.3.0", AllowPackage: true, NoSSH: true}},
	} {
		observed := newObservedWithKeylime([]keylimestate.Host{{Name: "auth", Active: true, Record: tc.record}})
		observed.Hosts["auth"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}, LastSeen: time.Now()}
		var got []RuntimePolicy
		for _, d := range mustCompare(t, mustParse(t, keylimeFleetFile+tc.line), observed, tc.options).Hosts {
			if !d.Steps.Has(GuardPackage) {
				continue
			}
			got = append(got, d.RuntimePolicies...)
			if first := d.Steps.In(Prepare)[0]; first.Action != GuardPackage {
				t.Errorf("%s: the action %d runs first", name, first.Action)
			}
			if count := strings.Count(d.String(), "allow the package in "); count != len(tc.want) {
				t.Errorf("%s: the plan is %q", name, d)
			}
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %#v, want %#v", name, got, tc.want)
		}
	}
}
