// SPDX-License-Identifier: Apache-2.0

package planner

import "testing"

func TestSSHIsRequiredOnlyForFirstJoin(t *testing.T) {
	unfinished := func(in *planInput) { in.Policies["a"] = joiningMarker + in.Policies["a"] }
	planCases{
		"unfinished join":                    {"", unfinished, "required=true", ""},
		"unfinished join with a new profile": {`apache = ["b.test"]`, unfinished, "required=false", ""},
		"upgrade":                            {"", func(in *planInput) { in.Version = "0.4.0" }, "required=false", ""},
	}.run(t)
}
