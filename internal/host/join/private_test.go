// SPDX-License-Identifier: Apache-2.0

package join

import (
	"os"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/tpmsim"
)

func wantMode(t *testing.T, path string, want os.FileMode) {
	t.Helper()
	if got := must.Get(os.Stat(path))(t).Mode(); got != want {
		t.Errorf("%s has mode %s, want %s", path, got, want)
	}
}

func testSettingsArePrivate(t *testing.T, sim *tpmsim.TPM) {
	t.Run("usual umask", func(t *testing.T) {
		f := newJoinFixture(t, sim)
		must.OK(t, os.Chmod(f.ConfigPath, 0o644))
		f.mustJoin()
		wantMode(t, f.ConfigPath, 0o600)
	})
	t.Run("the site's choice", func(t *testing.T) {
		const group = 4242
		f := newJoinFixture(t, sim)
		must.OK(t, os.Chown(f.ConfigPath, 0, group))
		must.OK(t, os.Chmod(f.ConfigPath, 0o640))
		f.mustJoin()
		wantMode(t, f.ConfigPath, 0o640)
		var stat syscall.Stat_t
		must.OK(t, syscall.Stat(f.ConfigPath, &stat))
		if stat.Gid != group {
			t.Errorf("agent.toml has the group %d", stat.Gid)
		}
	})
	t.Run("waiting for approval", func(t *testing.T) {
		f := newJoinFixture(t, sim)
		f.logins.Store(0)
		f.isPending.Store(true)
		_, err := f.Start(t.Context())
		wantError(t, err, "will finish the join")
		wantMode(t, f.pendingJoinPath(), 0o600)
	})
}

func TestNewConfigIsPrivate(t *testing.T) {
	dir := t.TempDir()
	if current := must.Get(openTestConfigDir(t, dir).readCurrentConfig(dir + "/agent.toml"))(t); current.mode != 0o600 {
		t.Errorf("a new agent.toml gets mode %o", current.mode)
	}
}

func TestKeptBackupIsPrivate(t *testing.T) {
	dir := t.TempDir()
	backup := dir + "/" + DirName + "/" + backupName
	writeFile(t, backup, oldConfig)
	must.OK(t, os.Chmod(backup, 0o644))
	must.OK(t, openTestConfigDir(t, dir).preserveBackup())
	wantMode(t, dir+"/agent.toml.before-join.1", 0o600)
}
