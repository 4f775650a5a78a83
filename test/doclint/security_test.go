// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

var testNamePattern = regexp.MustCompile("`([a-z0-9/-]+)\\.((?:Test|Fuzz)\\w+)`")

// TestThreatModelTestsExist checks that every attack in the threat model names at least one
// test, and that those tests exist.
func TestThreatModelTestsExist(t *testing.T) {
	text := readFile(t, "test/attacks.md")
	for _, heading := range []string{"### At the auth method", "### At the CA", "### On the host", "### With attest_programs"} {
		table := tableRows(findSection(t, text, heading))
		if len(table) < 3 {
			t.Fatalf("%s: no table", heading)
		}
		for _, row := range table[2:] {
			tests := testNamePattern.FindAllStringSubmatch(row[len(row)-1], -1)
			if len(tests) == 0 {
				t.Errorf("%s: no test against %q", heading, row[0])
			}
			for _, match := range tests {
				checkTestExists(t, match[1], match[2])
			}
		}
	}
}

// checkTestExists checks that the package in dir declares the named test.
func checkTestExists(t *testing.T, dir, name string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(repoRoot, dir, "*_test.go"))
	must.OK(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		must.OK(t, err)
		if strings.Contains(string(text), "\nfunc "+name+"(") {
			return
		}
	}
	t.Errorf("no test %s in %s", name, dir)
}
