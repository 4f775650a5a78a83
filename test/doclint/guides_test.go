// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

var sectionLinkPattern = regexp.MustCompile(`docs/[a-z/-]+\.md#[\w-]+$`)

// referenceProcedures are the reference pages that consist of procedures, like the guides.
var referenceProcedures = []string{"keylime-images.md", "migrate-containers.md", "migrate-script.md", "openbao.md"}

// commandBlocks returns the positions of the command blocks in a page or a section.
func commandBlocks(t *testing.T, link string) (positions []string) {
	t.Helper()
	page, _, _ := strings.Cut(link, "#")
	text := must.Get(mdtest.ReadPage(filepath.Join(repoRoot, link)))(t)
	for _, block := range mdtest.ParseBlocks(string(text)) {
		if block.Lang == "console" || block.Lang == "sh" {
			positions = append(positions, fmt.Sprintf("%s:%d", page, block.Line))
		}
	}
	return positions
}

// TestGuideCommandsHaveTests checks that a test names a heading above each command block. Most of
// those tests are long, so it also checks that their headings still exist.
func TestGuideCommandsHaveTests(t *testing.T) {
	isGuideTest := func(path string) bool {
		return strings.HasSuffix(path, "_test.go") && !strings.HasPrefix(path, "test/doclint/")
	}
	tested := map[string]bool{}
	for _, file := range parseGoFiles(t, isGuideTest, "test") {
		for _, literal := range stringLiterals(file) {
			if link := sectionLinkPattern.FindString(literal); link != "" {
				for _, position := range commandBlocks(t, link) {
					tested[position] = true
				}
			}
		}
	}
	for _, page := range manualPages(t) {
		if filepath.Dir(page) != "docs" && !slices.Contains(referenceProcedures, filepath.Base(page)) {
			continue
		}
		for _, position := range commandBlocks(t, page) {
			if !tested[position] {
				t.Errorf("%s: no test runs these commands", position)
			}
		}
	}
}
