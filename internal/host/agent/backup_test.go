// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"reflect"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestReportedBackup(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	const own = `{"key_id": "abc"}`
	for name, tc := range map[string]struct {
		settings, timer, unit, openBao string
		age                            time.Duration
		want                           *report.Backup
	}{
		"saved":                    {own, "active", "inactive", "inactive", 0, &report.Backup{State: report.BackupSaved, KeyID: "abc"}},
		"failed":                   {own, "active", "failed", "inactive", 0, &report.Backup{State: report.BackupFailed, KeyID: "abc"}},
		"overdue":                  {own, "active", "inactive", "inactive", 72 * time.Hour, &report.Backup{State: report.BackupOverdue, KeyID: "abc"}},
		"the timer is off":         {own, "inactive", "inactive", "inactive", 0, &report.Backup{State: report.BackupOff}},
		"no archive":               {"", "active", "inactive", "inactive", 0, &report.Backup{State: report.BackupOff}},
		"next to OpenBao":          {"", "inactive", "inactive", "active", 0, nil},
		"next to an unusual start": {`{"key_id": "abc", "has_openbao": true}`, "active", "failed", "inactive", 0, nil},
	} {
		root := t.TempDir()
		must.OK(t, os.MkdirAll(root+"/etc/omen", 0o700))
		if tc.settings != "" {
			must.OK(t, os.WriteFile(root+backupstate.SettingsFile, []byte(tc.settings), 0o600))
		}
		systemd.SetUnit(backupstate.Timer, systemdtest.Properties{"ActiveState": tc.timer})
		systemd.SetUnit(backupstate.Unit, systemdtest.Properties{"ActiveState": tc.unit, "WorkingDirectory": "/etc"})
		systemd.SetUnit(backupstate.OpenBaoUnit, systemdtest.Properties{"ActiveState": tc.openBao})
		got := must.Get(inspectBackup(t.Context(), root, time.Now().Add(tc.age)))(t)
		if got != nil {
			got.HasLowSpace = false // depends on this machine
		}
		if !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, tc.want)
		}
	}
}
