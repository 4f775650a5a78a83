// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestReadPageReturnsOneSection(t *testing.T) {
	const section = "## Run `it`\n```sh\n# a comment\n```\n### Details\ntext"
	path := filepath.Join(t.TempDir(), "page.md")
	must.OK(t, os.WriteFile(path, []byte("# Title\nintro\n"+section+"\n## Next\n"), 0o600))
	if got := string(must.Get(ReadPage(path + "#run-it"))(t)); got != "\n\n"+section {
		t.Errorf("got %q", got)
	}
	if _, err := ReadPage(path + "#a-comment"); err == nil {
		t.Error("ReadPage took a comment in a code block for a heading")
	}
}
