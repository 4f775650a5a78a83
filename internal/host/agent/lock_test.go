// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"testing"
)

func TestStateLocksAreOnlyAccessibleToRoot(t *testing.T) {
	a := remembering(t.TempDir())
	if err := os.Mkdir(a.tpm.StateDir, 0o755); err != nil { // as a restored backup may leave it
		t.Fatal(err)
	}
	if err := a.withSecretsLock(t.Context(), func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(a.tpm.StateDir); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("state directory: %v, %v", info, err)
	}
	wantFiles(t, a, "secrets.lock")
}
