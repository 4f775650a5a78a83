// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestDemoScenario runs the same steps as "make demo", and compares their output with the README's first sample.
func TestDemoScenario(t *testing.T) {
	var output strings.Builder
	runSteps(t, FleetSteps(), &output)

	readme := must.Get(mdtest.ReadPage("../../../README.md"))(t)
	sample := "…\n" + mdtest.ParseBlocks(string(readme))[0].Text + "…\n"
	for _, difference := range mdtest.DiffOutput(withoutAges(sample), withoutAges(output.String())) {
		t.Errorf("README.md: %s", difference)
	}
}

var agePattern = regexp.MustCompile(`\w+ ago\b`)

func withoutAges(text string) string { return agePattern.ReplaceAllString(text, "AGE ago") }
