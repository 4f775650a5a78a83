// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// The operator may move the state directory to another disk and leave a symlink.
func TestMakeStateFollowsSymlinkedStateDir(t *testing.T) {
	root := t.TempDir()
	const state = "/var/lib/omen-agent"
	for _, subdir := range []string{"/var/lib", "/data/omen"} {
		must.OK(t, os.MkdirAll(filepath.Join(root, subdir), 0o755))
	}
	must.OK(t, os.Symlink("/data/omen", filepath.Join(root, state)))
	dir, err := MakeState(root, state)
	must.OK(t, err)
	defer dir.Close()
	if _, err := dir.Mkdir("keylime", 0o711, os.Geteuid(), os.Getegid()); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(root, "/data/omen/keylime")); err != nil {
		t.Error(err)
	}
}
