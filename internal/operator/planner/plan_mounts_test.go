// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
)

func TestPruneRemovesRulesOfEarlierMountOnceHostHasMoved(t *testing.T) {
	const removes, waits, foreign = "remove the permission to use an earlier CA", "after the join, remove", "not from the file"
	usesMount := func(mount string) func(*Observed) {
		return func(o *Observed) {
			o.Hosts["a"].Report.Document = "before"
			o.Documents["before"] = &joindoc.Document{PKI: joindoc.Mount{Path: mount}}
		}
	}
	for name, tc := range map[string]struct {
		rules   string
		change  func(*Observed)
		noPrune bool
		want    string
	}{
		"moved":                 {want: removes},
		"moved, older document": {change: usesMount("pki_int"), want: removes},
		"without --prune":       {noPrune: true, want: `To remove that, run "omen apply --prune"`},
		"not moved, no --prune": {change: usesMount("old_int"), noPrune: true, want: `To remove that`},
		"not moved":             {change: usesMount("old_int"), want: waits},
		"unknown document":      {change: func(o *Observed) { o.Hosts["a"].Report.Document = "deleted" }, want: waits},
		"unfinished join":       {change: func(o *Observed) { o.Policies["a"] = joiningMarker + o.Policies["a"] }, want: waits},
		"no report":             {change: func(o *Observed) { o.Hosts["a"] = openbao.Host{AKName: "00"} }, want: "When it has joined again"},
		"operator's rule":       {rules: formatRule("old_int/roles/a.nginx", "read"), want: foreign},
		"role of another host":  {rules: pkiRoleRules("old_int/roles/b.nginx"), want: foreign},
		"operator's certificate": {rules: pkiRoleRules("old_int/roles/a.backup"), want: foreign, change: func(o *Observed) {
			o.Hosts["a"].Report.Certificates[0].Name = "backup"
		}},
	} {
		t.Run(name, func(t *testing.T) {
			observed := newObservedWithServingHost(t)
			observed.Policies["a"] += cmp.Or(tc.rules, pkiRoleRules("old_int/roles/a.nginx"))
			if tc.change != nil {
				tc.change(observed)
			}
			diff := mustCompare(t, mustParse(t, oneHostFile), observed, Options{Prune: !tc.noPrune})
			if got := strings.Join(planLines(diff), "\n"); !strings.Contains(got, tc.want) || tc.want != foreign && strings.Contains(got, foreign) {
				t.Errorf("want only %q in:\n%s", tc.want, got)
			}
			for _, d := range diff.Hosts {
				retirements := requestsIn(d, Retire)
				if (len(retirements) > 0) != (tc.want == waits) || strings.Contains(fmt.Sprint(retirements), "old_int") {
					t.Errorf("after the join: %v", retirements)
				}
				for _, change := range requestsIn(d, Withdraw, Grant) {
					observed.applyChange(change)
				}
			}
			policy := observed.Policies["a"]
			if strings.Contains(policy, "old_int") == (tc.want == removes) || !strings.Contains(policy, "pki_int/sign/a.nginx") {
				t.Errorf("policy before the join:\n%s", policy)
			}
		})
	}
}
