// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"crypto/sha256"
	"fmt"
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// rpm expands macros and wildcards in its file arguments, and dpkg-deb takes "-" for standard input.
func TestPackageFileNameIsNotExpanded(t *testing.T) {
	testenv.Require(t, testenv.Program("rpmbuild"))
	const binary = "omen-agent"
	wantDigest := fmt.Sprintf("%x", sha256.Sum256([]byte(binary)))
	t.Chdir(t.TempDir())
	for _, built := range []string{buildAgentRPM(t, binary), buildAgentDeb(t, "0.3.0", "all", binary)} {
		content := must.Get(os.ReadFile(built))(t)
		for _, name := range []string{"agent%(id>marker).rpm", "%{_arch}", "[a] *", "-"} {
			must.OK(t, os.WriteFile(name, content, 0o600))
			packages, err := ReadPackages(t.Context(), []string{name})
			if _, err := os.Stat("marker"); err == nil {
				t.Fatalf("a part of the name %q ran as a command", name)
			}
			must.OK(t, err)
			if p := packages[0]; p.Version != "0.3.0" || p.digest != wantDigest {
				t.Errorf("%s has version %q and digest %q", name, p.Version, p.digest)
			}
		}
	}
}
