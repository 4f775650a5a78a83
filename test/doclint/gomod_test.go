// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"regexp"
	"strings"
	"testing"
)

var requirementPattern = regexp.MustCompile(`(?m)^(?:tool |\t)([\w./-]+\.[\w./-]+)(?: v\S+)?(?: // (.*))?$`)

// TestDependenciesHaveComments checks that each requirement in a go.mod file has a comment, which
// explains why it is needed.
func TestDependenciesHaveComments(t *testing.T) {
	for _, file := range []string{"go.mod", "tools/go.mod", "bench/go.mod"} {
		found := requirementPattern.FindAllStringSubmatch(readFile(t, file), -1)
		if len(found) < 5 {
			t.Fatalf("%s: %d requirements", file, len(found))
		}
		for _, match := range found {
			if match[2] == "" && !strings.HasPrefix(match[1], "funlab.casa/") {
				t.Errorf("%s: no comment explains %s", file, match[1])
			}
		}
	}
}
