// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"os"
	"slices"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestOnlyJobsThatAreTurnedOnFail(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	must.OK(t, syscall.Mount("none", "/var/lib", "tmpfs", 0, ""))
	must.OK(t, os.Mkdir(statusStateDir, 0o755))
	systemd := systemdtest.Start(t)
	want := func(units ...string) {
		t.Helper()
		if got := must.Get(Failed(t.Context()))(t); !slices.Equal(got, units) {
			t.Errorf("got %v, want %v", got, units)
		}
	}
	for _, job := range jobs {
		systemd.SetUnit(job.unit, systemdtest.Properties{"ActiveState": "failed"})
	}
	want()

	systemd.SetUnit("omen-backup.timer", systemdtest.Properties{"ActiveState": "active"})
	systemd.SetUnit("omen-status.timer", systemdtest.Properties{"UnitFileState": "enabled"})
	must.OK(t, RecordAlert(true))
	want("omen-backup.service")

	t.Setenv("STATE_DIRECTORY", statusStateDir)
	must.OK(t, RecordAlert(true))
	want("omen-backup.service", StatusUnit)
	must.OK(t, RecordAlert(false))
	want("omen-backup.service")

	systemd.SetUnit("omen-audit-log.timer", systemdtest.Properties{"ActiveState": "active"})
	want("omen-backup.service", "omen-audit-log.service")
}
