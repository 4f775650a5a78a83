// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"regexp"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
)

// TestShippedAgentConfigLoads loads the packaged agent.toml, both unchanged and with its
// commented-out settings enabled.
func TestShippedAgentConfigLoads(t *testing.T) {
	example := readFile(t, "dist/agent.toml")
	commented := regexp.MustCompile(`(?m)^# (\[|[a-z0-9_]+ +=)`)
	if !commented.MatchString(example) {
		t.Error("the example has no commented-out settings")
	}
	minimal := loadConfig(t, example)
	all := loadConfig(t, commented.ReplaceAllString(example, "$1"))
	if len(minimal.Certificates) != 1 || len(all.Certificates) != 4 {
		t.Errorf("%d and %d certificates", len(minimal.Certificates), len(all.Certificates))
	}
}

func TestShippedFleetFileParses(t *testing.T) {
	example, err := fleet.Parse("dist/fleet.toml", []byte(readFile(t, "dist/fleet.toml")))
	if err != nil || len(example.Hosts) != 2 {
		t.Errorf("%+v, %v", example, err)
	}
}
