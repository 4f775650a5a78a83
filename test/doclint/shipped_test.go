// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"regexp"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
)

// TestShippedExample: the agent accepts the example in its packages, also with what is
// in comments there.
func TestShippedExample(t *testing.T) {
	example := page(t, "dist/agent.toml")
	commented := regexp.MustCompile(`(?m)^# (\[|[a-z0-9_]+ +=)`)
	if !commented.MatchString(example) {
		t.Error("nothing in comments")
	}
	few, all := load(t, example), load(t, commented.ReplaceAllString(example, "$1"))
	if len(few.Certificates) != 1 || len(all.Certificates) != 4 {
		t.Errorf("%d and %d certificates", len(few.Certificates), len(all.Certificates))
	}
}

// TestShippedFleet: omen takes the example in its package.
func TestShippedFleet(t *testing.T) {
	example, err := fleet.Parse("dist/fleet.toml", []byte(page(t, "dist/fleet.toml")))
	if err != nil || len(example.Hosts) != 2 {
		t.Errorf("%+v, %v", example, err)
	}
}
