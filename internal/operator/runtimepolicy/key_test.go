// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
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

// replaceKeylimePolicy makes a script the only program in PATH. Its arguments begin with "create runtime --output FILE".
func replaceKeylimePolicy(t *testing.T, script string) {
	t.Helper()
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	writeFile(t, filepath.Join(dir, "keylime-policy"), script, 0o755)
}

func TestKeylimePolicyGetsAllFilesInOneDirectory(t *testing.T) {
	replaceKeylimePolicy(t, listMountedFilesScript)
	keys := []signingKey{{file: []byte("first key, ")}, {file: []byte("second key")}}
	if got := string(must.Get(runKeylimePolicy(t.Context(), []byte("base, "), keys))(t)); got != "base, first key, second key" {
		t.Errorf("keylime-policy has read %q", got)
	}
}

// If keylime-policy drops a key, storing its output would make healthy hosts fail attestation.
func TestIncompleteKeyringIsNotStored(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	const oldKey, newKey = `"b2xk"`, `"bmV3"`
	policyWith := func(keys string) string {
		return string(must.Get(allowlist.Policy{Keyring: `{"pubkeys": [` + keys + `]}`}.Encode())(t))
	}
	for built, wantStored := range map[string]bool{oldKey + ", " + newKey: true, oldKey: false, newKey: false} {
		replaceKeylimePolicy(t, "#!/bin/sh\nprintf %s '"+policyWith(built)+`' >"$4"`)
		verifier := fakeVerifier{"base": policyWith(oldKey)}
		c := &change{tenant: verifier, name: "base", wanted: Rules{keys: []signingKey{{der: "new"}}}}
		_, err := c.add(t.Context())
		if isStored := verifier["base"] != policyWith(oldKey); isStored != wantStored || (err == nil) != wantStored {
			t.Errorf("%s: got %v, and the verifier has %s", built, err, verifier["base"])
		}
	}
}

func TestOnlyKeysNeedKeylimePolicy(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	wanted := Rules{files: listOf("/a"), excludes: []string{"/opt/"}}
	must.Get(wanted.addTo(t.Context(), basePolicy()))(t)
	wanted.keys = []signingKey{{der: "new"}}
	if _, err := wanted.addTo(t.Context(), basePolicy()); err == nil || !strings.Contains(err.Error(), "keylime-policy is not in PATH") {
		t.Errorf("got %v", err)
	}
}
