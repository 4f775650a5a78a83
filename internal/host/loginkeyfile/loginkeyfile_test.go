// SPDX-License-Identifier: Apache-2.0

package loginkeyfile

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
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
	if repaired == first || repaired != loginkey.PublicOf(must.Get(Load(path))(t)) {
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
	if loginkey.PublicOf(must.Get(Load(path))(t)) != first {
		t.Error("the refusal has replaced the key")
	}
}

func TestKeyThatAnotherUserOwnsIsNotPrivate(t *testing.T) {
	testenv.Require(t, testenv.Root())
	path := filepath.Join(t.TempDir(), "login.key")
	must.Get(Ensure(path))(t)
	must.OK(t, Check(path))

	must.OK(t, os.Chown(path, 4711, 0))
	if CheckPrivate(path) == nil {
		t.Error("the key counts as private")
	}
	if key, err := Ensure(path); err == nil {
		t.Errorf("Ensure has returned %s", key)
	}
}
