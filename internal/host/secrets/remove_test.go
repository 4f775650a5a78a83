// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOnlyUnconfiguredSecretsAreRemoved(t *testing.T) {
	unconfigure := func(f *fixture) { f.Config = new(config.Config) }
	neverApplied := func(f *fixture) { f.state.SecretTables = "" }
	applied := func(f *fixture) { f.state.SecretTables = fingerprint(f.Config) }
	onDisk := func(err error) func(*fixture) {
		return func(f *fixture) { f.LoadConfig = func() (*config.Config, error) { return f.Config, err } }
	}
	breakLock := func(f *fixture) { makeUnreadable(f.t, filepath.Join(f.StateDir, LockFile)) }
	for name, tc := range map[string]struct {
		changes  changes
		wantKept bool
	}{
		"configured":                {nil, true},
		"unconfigured":              {changes{applied, unconfigure}, false},
		"only files":                {changes{unconfigure, deleteCopy}, false},
		"only copy":                 {changes{unconfigure, reboot}, false},
		"no progress":               {changes{unconfigure, deleteProgress}, false},
		"superseded":                {changes{unconfigure, supersede}, true},
		"nothing was applied":       {changes{unconfigure, supersede, neverApplied}, false},
		"newer file is not applied": {changes{unconfigure, supersede, applied}, false},
		"file was changed back":     {changes{unconfigure, supersede, onDisk(nil)}, false},
		"file is invalid":           {changes{unconfigure, supersede, onDisk(errors.New("invalid"))}, true},
		"no lock":                   {changes{unconfigure, breakLock}, true},
	} {
		f := tc.changes.newFixture(t)
		err := f.RemoveUnconfigured(t.Context())
		if (f.value() != "") != tc.wantKept || statedir.MayExist(f.copyPath("wifi")) != tc.wantKept {
			t.Errorf("%s: the value is %q, and the copy has the error %v: %v", name, f.value(), f.CheckCopy("wifi"), err)
		}
	}
}

func TestPartlyRemovedSecretIsNotRestored(t *testing.T) {
	for _, obstacle := range []string{"/state/secrets/.new/obstacle", config.SecretsDir + "/wifi/directory/obstacle"} {
		f := newFixture(t)
		sealed := must.Get(os.ReadFile(f.copyPath("wifi")))(t)
		writeFile(t, f.Root+obstacle, "")
		if err := f.RemoveAll(); err == nil || !f.InUse() {
			t.Errorf("%s: the removal would not be retried: %v", obstacle, err)
		}
		must.OK(t, os.RemoveAll(f.file("")))
		writeFile(t, f.copyPath("wifi"), string(sealed))
		err := f.restoreSecret(t.Context(), f.newCopyReader(f), f.secret, false)
		if f.NeedsRestore() || f.value() != "" {
			t.Errorf("%s: the secret is restored: %v", obstacle, err)
		}
	}
}

func TestRemoveAllKeepsForeignFiles(t *testing.T) {
	f := newFixture(t)
	foreign := filepath.Join(f.Root, config.SecretsDir, "other", "key")
	writeFile(t, foreign, "")
	must.OK(t, os.RemoveAll(f.copiesDir()))
	must.OK(t, f.remove("other"))
	must.OK(t, f.RemoveAll())
	if f.value() != "" || !statedir.MayExist(foreign) {
		t.Errorf("the foreign file is gone, or the value is still %q", f.value())
	}
}

func TestRemovalFailsOnlyIfFilesMayBeLeft(t *testing.T) {
	f := changes{reboot}.newFixture(t)
	must.OK(t, f.remove("wifi"))
	must.OK(t, f.RemoveAll())
	if f.InUse() {
		t.Error("the empty directory of sealed copies is left")
	}
	makeUnreadable(t, filepath.Join(f.Root, config.SecretsDir))
	if f.remove("wifi") == nil || f.RemoveAll() == nil {
		t.Error("an unreadable directory counts as empty")
	}
}
