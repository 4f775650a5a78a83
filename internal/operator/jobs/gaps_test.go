// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestGapsOfMachine(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	nstest.Mount(t, "tmpfs", "/etc", "tmpfs", 0, "")
	type files = map[string]string
	const ownConfig = "# omen-setup has written this file. You can edit it.\n"
	protected := files{
		backup.ServerConfigFile:  ownConfig,
		backup.StatusEnvironment: "BAO_ADDR=https://bao\nOMEN_ALERT=/alert\nOMEN_HEARTBEAT=url-file:/url\n",
		backup.BackupEnvironment: "OMEN_ALERT=/alert\n OMEN_BACKUP_COPY = \"/copy\"",
	}
	units := []string{backupstate.OpenBaoUnit, autoUnsealUnit, statusTimer, backupTimer}
	for name, tc := range map[string]struct {
		changed files
		off     []string
		want    Gaps
	}{
		"nothing is missing":         {},
		"the quick start":            {files{backup.StatusEnvironment: "", backup.BackupEnvironment: ""}, []string{autoUnsealUnit}, Gaps{Alert: true, Copy: true, Heartbeat: true, AutoUnseal: true}},
		"set up by hand":             {files{backup.ServerConfigFile: "ui = true", backup.StatusEnvironment: "", backup.BackupEnvironment: ""}, []string{autoUnsealUnit}, Gaps{}},
		"a later line clears":        {files{backup.StatusEnvironment: "OMEN_ALERT=/alert\nOMEN_ALERT=''\n"}, nil, Gaps{Alert: true, Heartbeat: true}},
		"no heartbeat on purpose":    {files{backup.StatusEnvironment: "OMEN_ALERT=/alert\nOMEN_HEARTBEAT=none"}, nil, Gaps{}},
		"a comment sets nothing":     {files{backup.BackupEnvironment: "#OMEN_BACKUP_COPY=/copy\n"}, nil, Gaps{Copy: true}},
		"the fleet check is off":     {nil, []string{statusTimer}, Gaps{Alert: true, Heartbeat: true}},
		"the backup is off":          {nil, []string{backupTimer}, Gaps{Copy: true}},
		"OpenBao has its own seal":   {files{backup.ServerConfigFile: ownConfig + `seal "transit" {}`}, []string{autoUnsealUnit}, Gaps{}},
		"Keylime's protected server": {files{backup.ServerConfigFile: "", backupstate.SettingsFile: "{}"}, []string{backupstate.OpenBaoUnit, autoUnsealUnit, statusTimer}, Gaps{}},
		"Keylime's new server":       {files{backup.ServerConfigFile: "", backupstate.SettingsFile: "{}", backup.BackupEnvironment: ""}, []string{backupstate.OpenBaoUnit, autoUnsealUnit, statusTimer}, Gaps{Alert: true, Copy: true}},
	} {
		must.OK(t, os.RemoveAll(backupstate.SettingsFile))
		all := maps.Clone(protected)
		maps.Copy(all, tc.changed)
		for path, text := range all {
			must.OK(t, os.MkdirAll(filepath.Dir(path), 0o700))
			must.OK(t, os.WriteFile(path, []byte(text), 0o600))
		}
		for _, unit := range units {
			state := "active"
			if slices.Contains(tc.off, unit) {
				state = "inactive"
			}
			systemd.SetUnit(unit, systemdtest.Properties{"ActiveState": state})
		}
		if got := must.Get(FindGaps(t.Context()))(t); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tc.want)
		}
	}
}
