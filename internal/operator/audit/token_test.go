// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

// tempDirIn is like t.TempDir, whose file system depends on the machine.
func tempDirIn(t *testing.T, parent string) string {
	t.Helper()
	dir := must.Get(os.MkdirTemp(parent, "omen-test"))(t)
	t.Cleanup(func() { must.OK(t, os.RemoveAll(dir)) })
	return dir
}

func TestRootTokenOnDiskIsNoted(t *testing.T) {
	const disk, memory = "/var/tmp", "/dev/shm"
	for name, tc := range map[string]struct {
		parent, file, content, policy string
		isNoted                       bool
	}{
		"default file":           {disk, ".vault-token", "test\n", "root", true},
		"file in BAO_TOKEN_PATH": {disk, "named", "test", "root", true},
		"in memory":              {memory, "named", "test", "root", false},
		"not a root token":       {disk, ".vault-token", "test", "bao-admin", false},
		"another token":          {disk, ".vault-token", "other", "root", false},
	} {
		t.Run(name, func(t *testing.T) {
			stub := baostub.Start(t)
			stub.Set("auth/token/lookup-self", openbao.Fields{"policies": []string{tc.policy}})
			home := tempDirIn(t, tc.parent)
			t.Setenv("HOME", home)
			t.Setenv("BAO_TOKEN_PATH", filepath.Join(home, "named"))
			path := filepath.Join(home, tc.file)
			must.OK(t, os.WriteFile(path, []byte(tc.content), 0o600))

			result := noteRootToken(stub.Client, Result{})
			notes := strings.Join(result.Notes, "\n")
			if strings.HasPrefix(notes, path+" keeps a root token") != tc.isNoted || strings.Contains(notes, "revoke") || len(result.Findings) > 0 {
				t.Errorf("got %+v", result)
			}
		})
	}
}
