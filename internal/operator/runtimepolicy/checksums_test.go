// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestEditedChecksumListGivesSameEntries(t *testing.T) {
	digest := strings.Repeat("ab", 32)
	line := digest + "  /opt/tool"
	for _, text := range []string{line, "\ufeff" + line + "\r\n", "\n" + line + " \n", "# our hooks\n" + line, strings.ToUpper(digest) + " */opt/tool"} {
		file := filepath.Join(t.TempDir(), "list")
		must.OK(t, os.WriteFile(file, []byte(text), 0o600))
		got := allowlist{}
		err := got.addSource(t.Context(), file)
		if err != nil || len(got) != 1 || !got[entry{digest: digest, path: "/opt/tool"}] {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
}
