// SPDX-License-Identifier: Apache-2.0

package doclint

import "testing"

// TestIntegrationExamplesLoad checks that the examples for secrets, token sinks and SPIFFE load
// when they are appended to a complete agent.toml.
func TestIntegrationExamplesLoad(t *testing.T) {
	text := readFile(t, configurationDoc)
	all := configExamples(t)[0]
	for _, heading := range []string{"## Secrets", "## A token for bao agent", "## SPIFFE"} {
		found := tomlBlockPattern.FindAllStringSubmatch(findSection(t, text, heading), -1)
		if len(found) != 1 {
			t.Fatalf("%s: %d examples", heading, len(found))
		}
		all += found[0][1]
	}
	if c := loadConfig(t, all); len(c.Sinks) != 1 || c.Sinks[0].Role != "bao-agent" || c.WorkloadAPI.Certificate != "web" || len(c.WorkloadAPI.Users) != 2 {
		t.Errorf("%+v, %+v", c.Sinks, c.WorkloadAPI)
	}
}
