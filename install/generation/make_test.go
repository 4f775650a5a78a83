// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"os"
	"path/filepath"
	"testing"
)

// The operator may move the state directory to another disk and leave a symlink.
func TestMakeStateFollowsSymlinkedStateDir(t *testing.T) {
	root := t.TempDir()
	const state = "/var/lib/omen-agent"
	for _, subdir := range []string{"/var/lib", "/data/omen"} {
		if err := os.MkdirAll(filepath.Join(root, subdir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("/data/omen", filepath.Join(root, state)); err != nil {
		t.Fatal(err)
	}
	dir, err := MakeState(root, state)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	if _, err := dir.Make("keylime", 0o711, os.Geteuid(), os.Getegid()); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(root, "/data/omen/keylime")); err != nil {
		t.Error(err)
	}
}
