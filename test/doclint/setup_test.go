// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// The manual page of omen-setup is not generated, so it could miss a new command or option.
func TestSetupManualHasEachUsageLine(t *testing.T) {
	page := strings.Join(strings.Fields(readFile(t, "docs/reference/omen-setup.md")), " ")
	usageLine := regexp.MustCompile(`(?m)^Usage: (omen-setup [a-z].*)$`)
	count := 0
	for _, path := range must.Get(filepath.Glob(filepath.Join(repoRoot, "dist/setup/*.sh")))(t) {
		for _, match := range usageLine.FindAllStringSubmatch(readFile(t, "dist/setup/"+filepath.Base(path)), -1) {
			count++
			if !strings.Contains(page, match[1]) {
				t.Errorf("the page lacks %q", match[1])
			}
		}
	}
	if count == 0 {
		t.Error("found no usage lines")
	}
}
