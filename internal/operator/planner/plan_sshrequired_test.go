// SPDX-License-Identifier: Apache-2.0

package planner

import "testing"

func TestSSHIsRequiredOnlyForFirstJoin(t *testing.T) {
	unfinished := func(in *planInput) { in.Policies["a"] = joiningMarker + in.Policies["a"] }
	planCases{
		"unfinished join":                    {change: unfinished, want: "required=true"},
		"unfinished join with a new profile": {lines: `apache = ["b.test"]`, change: unfinished, want: "required=false"},
		"upgrade":                            {change: func(in *planInput) { in.Version = "0.4.0" }, want: "required=false"},
	}.run(t)
}
