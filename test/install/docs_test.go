// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// repoRoot is the root of the source tree, relative to this package.
const repoRoot = "../.."

// docBlocks holds the shell blocks of the documentation, keyed by section title.
type docBlocks map[string][]string

// readDocBlocks reads the shell blocks of both documents. It fails the test unless the documents
// have exactly the blocks that the tests run.
func readDocBlocks(t *testing.T) docBlocks {
	t.Helper()
	docs := docBlocks{}
	for _, name := range []string{"package-repository.md", "verify-release.md"} {
		text, err := os.ReadFile(filepath.Join(repoRoot, "dist", name))
		must.OK(t, err)
		for _, block := range mdtest.ParseBlocks(string(text)) {
			docs[block.Section] = append(docs[block.Section], block.Text)
		}
	}
	want := map[string]int{
		"Create a signing key": 1, "Build the repository": 1, "Publish the repository": 1,
		"Install with apt": 4, "Install with dnf": 4, "Upgrade": 2,
		"Check the signatures": 2, "Reproduce the build": 3,
	}
	for section, blocks := range docs {
		if len(blocks) != want[section] {
			t.Fatalf("section %q has %d blocks, but the tests run %d", section, len(blocks), want[section])
		}
	}
	if len(docs) != len(want) {
		t.Fatalf("%d sections have blocks, want %d", len(docs), len(want))
	}
	return docs
}

// script returns all blocks of a section as one script.
func (docs docBlocks) script(section string) string { return strings.Join(docs[section], "") }
