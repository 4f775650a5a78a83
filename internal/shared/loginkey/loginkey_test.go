// SPDX-License-Identifier: Apache-2.0

package loginkey

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestEnsureReplacesOnlyDamagedKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), "omen-agent/login.key")
	first := must.Get(Ensure(path))(t)
	must.OK(t, first.Check())
	if again := must.Get(Ensure(path))(t); again != first {
		t.Errorf("the key changed from %s to %s", first, again)
	}
	must.OK(t, os.Truncate(path, 40))
	repaired := must.Get(Ensure(path))(t)
	if repaired == first || repaired != PublicOf(must.Get(Load(path))(t)) {
		t.Errorf("%s is not a new, stored key", repaired)
	}
}

func TestEnsureRefusesKeyThatOthersCanRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "login.key")
	first := must.Get(Ensure(path))(t)
	must.OK(t, os.Chmod(path, 0o640))
	if key, err := Ensure(path); err == nil {
		t.Errorf("got %s", key)
	}
	if PublicOf(must.Get(Load(path))(t)) != first {
		t.Error("the refusal has replaced the key")
	}
}

func TestVerifyRejectsMalformedKey(t *testing.T) {
	for _, key := range []Public{"", "ed25519-00", "ed25519-x"} {
		if key.Check() == nil || key.Verify([]byte("quote"), make([]byte, 64)) {
			t.Errorf("%q was accepted", key)
		}
	}
}
