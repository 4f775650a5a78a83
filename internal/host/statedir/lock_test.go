// SPDX-License-Identifier: Apache-2.0

package statedir

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestLocksAreOnlyAccessibleToOwner(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "state")
	must.OK(t, os.Mkdir(dir, 0o755)) // a directory restored from a backup may have this mode
	lock := must.Get(Lock(t.Context(), dir, "secrets.lock"))(t)
	must.OK(t, lock.Close())
	if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("state directory: %v, %v", info, err)
	}
	if names := must.Get(List(dir))(t); !slices.Equal(names, []string{"secrets.lock"}) {
		t.Errorf("the directory contains %v, want only the lock file", names)
	}
	if info, err := os.Lstat(filepath.Join(dir, "secrets.lock")); err != nil || info.Mode() != 0o600 {
		t.Errorf("lock file: %v, %v", info, err)
	}
}
