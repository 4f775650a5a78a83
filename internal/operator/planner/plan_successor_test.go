// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/report"
)

func TestPlanForFailedServicesAndMovedNames(t *testing.T) {
	const (
		one   = "nginx = 'a.test'\n"
		both  = one + "apache = 'a.test'\n"
		alarm = "alarm.command = ['/bin/true']"
	)
	prune := Options{Prune: true}
	for name, tc := range map[string]struct {
		before, after         string
		options               Options
		hasFailed, wasAborted bool // the services, and the last apply
		want                  string
	}{
		"new successor":        {before: "apache = 'a.test'", after: one, want: "successors [nginx] renewals []"},
		"failed successor":     {before: both, after: one, options: prune, hasFailed: true, wasAborted: true, want: "successors [nginx] renewals [nginx] withdrawn []"},
		"older failed service": {before: both, after: one, options: prune, hasFailed: true, want: "successors [] renewals [] withdrawn []"},
		"named host":           {before: one, after: one, options: Options{NamedHosts: []string{"a"}}, hasFailed: true, want: "renewals [nginx]"},
		"named, healthy":       {before: one, after: one, options: Options{NamedHosts: []string{"a"}}, want: "renewals []"},
		"other change":         {before: one, after: one + alarm, hasFailed: true, want: "renewals []"},
		"moved name":           {before: "nginx = ['a.test', 'b.test']", after: one + "apache = 'b.test'", options: prune, want: "b.test moves from nginx to apache"},
		"copied name":          {before: one, after: both, options: prune, want: "warnings []"},
		"name of a client":     {before: "nginx = ['a.test', 'b.test']", after: one + "tls-client = 'b.test'", options: prune, want: "warnings []"},
	} {
		header, _, _ := strings.Cut(oneHostFile, "nginx")
		observed := newObservedWithAppliedFile(t, mustParse(t, header+tc.before))
		for i := range observed.Hosts["a"].Report.Certificates {
			if c := &observed.Hosts["a"].Report.Certificates[i]; tc.hasFailed {
				c.State = report.NotServed
				c.Observed = "failed"
			}
		}
		if tc.wasAborted {
			observed.Policies["a"] = joiningMarker + observed.Policies["a"]
		}
		diff := mustCompare(t, mustParse(t, header+tc.after), observed, tc.options)
		d := diff.Hosts[0]
		if got := fmt.Sprintln("successors", d.Successors, "renewals", d.Renewals, "withdrawn", effectsOf(d), "warnings", diff.Warnings); !strings.Contains(got, tc.want) {
			t.Errorf("%s: got %s", name, got)
		}
	}
}
