// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"fmt"
	"os"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestRisksOfMachine(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	for _, dir := range []string{"/etc", "/var/lib", "/var/log", "/opt"} {
		nstest.Mount(t, "tmpfs", dir, "tmpfs", 0, "size=1m")
	}
	const storage, backups = "/opt/data", "/var/lib/omen-backup"
	for _, dir := range []string{"/etc/openbao", "/var/log/openbao", storage, backups, statusStateDir} {
		must.OK(t, os.Mkdir(dir, 0o755))
	}
	config := `storage "pebbledb" { path = "/opt/data" }
audit "file" "a" { options { file_path = "/var/log/openbao/audit.log" } }
audit "file" "b" { options { file_path = "/opt/audit.log" } }
audit "file" "c" { options { file_path = "/missing/audit.log" } }`
	must.OK(t, os.WriteFile(backup.ServerConfigFile, []byte(config), 0o600))
	wantLow := func(want string) {
		t.Helper()
		var got [][]string
		for _, disk := range must.Get(FindRisks(t.Context()))(t).LowDisks {
			got = append(got, disk.Dirs)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("got %v, want %s", got, want)
		}
	}
	for _, dir := range []string{"/var/lib", "/var/log", "/opt"} {
		must.OK(t, os.WriteFile(dir+"/filler", make([]byte, 950<<10), 0o600))
	}
	wantLow("[]") // a workstation

	systemd.SetUnit(BackupUnit, systemdtest.Properties{"WorkingDirectory": backups})
	for _, unit := range []string{backupstate.OpenBaoUnit, backupTimer, statusTimer} {
		systemd.SetUnit(unit, systemdtest.Properties{"ActiveState": "active"})
	}
	wantLow("[[/opt/data /opt] [/var/log/openbao] [/var/lib/omen-backup]]")
	must.OK(t, os.Truncate("/opt/filler", 800<<10))
	wantLow("[[/var/log/openbao] [/var/lib/omen-backup]]")

	must.OK(t, os.Chtimes(backups, time.Time{}, time.Now().AddDate(0, 0, -3)))
	must.OK(t, os.WriteFile(heartbeatMarker, nil, 0o600))
	if risks := must.Get(FindRisks(t.Context()))(t); !risks.IsBackupOverdue || !risks.IsHeartbeatLost {
		t.Errorf("got %+v", risks)
	}
	t.Setenv("STATE_DIRECTORY", statusStateDir)
	if must.Get(FindRisks(t.Context()))(t).IsHeartbeatLost {
		t.Error("a lost heartbeat holds back the next")
	}
}
