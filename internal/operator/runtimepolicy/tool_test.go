// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// listMountedFilesScript writes the content of each input file that the tenant's container would see.
const listMountedFilesScript = `#!/bin/sh
for arg in "$KEYLIME_LOGGING_CONFIG" "$@"; do
	file=${arg#--*=}
	case $file in
	"${OMEN_TENANT_DIR:?}"/*) [ "$file" = "$4" ] || /bin/cat "$file" >>"$4" ;;
	*/*) echo "$file is not mounted" >&2; exit 1 ;;
	esac
done`

func TestKeylimePolicyGetsAllFilesInOneDirectory(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	writeFile(t, filepath.Join(dir, "keylime-policy"), listMountedFilesScript, 0o755)
	writeFile(t, dir+"/first.pem", "first key, ", 0o644)
	writeFile(t, dir+"/second.pem", "second key", 0o644)
	c := &change{keyFiles: []string{dir + "/first.pem", dir + "/second.pem"}}
	if got := string(must.Get(c.build(t.Context(), []byte("base, ")))(t)); got != "base, first key, second key" {
		t.Errorf("keylime-policy has read %q", got)
	}
}
