// SPDX-License-Identifier: Apache-2.0

// Package jobs finds the failures of Omen's own jobs on the operator's machine, the jobs that it lacks, and
// what threatens them.
//
// Start with [Failed].
package jobs

import (
	"context"
	"os"
	"strings"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/safefs"
)

// StatusUnit runs the fleet check.
const StatusUnit = "omen-status.service"

// BackupUnit saves the machine's backup.
const BackupUnit = backupstate.Unit

const (
	statusTimer    = "omen-status.timer"
	backupTimer    = backupstate.Timer
	changesTimer   = "omen-backup-changes.timer"
	autoUnsealUnit = "omen-auto-unseal.service"
)

const (
	statusStateDir = "/var/lib/omen-status"
	// alertMarker exists if the last alert was lost. The state of StatusUnit cannot show that, because the
	// unit also fails for an unhealthy fleet.
	alertMarker = statusStateDir + "/alert-failed"
	// heartbeatMarker exists if the last request of the heartbeat's URL has failed.
	heartbeatMarker = statusStateDir + "/heartbeat-failed"
)

// jobs pairs each unit with the unit that is enabled or active if the job is turned on.
var jobs = []struct{ unit, trigger string }{
	{BackupUnit, backupTimer},
	{"omen-backup-changes.service", changesTimer},
	{autoUnsealUnit, autoUnsealUnit}, // OpenBao's unit wants it
	{"omen-audit-log.service", "omen-audit-log.timer"},
	{StatusUnit, statusTimer},
}

// Failed returns the units of the jobs that are turned on, and whose last run has failed. For [StatusUnit],
// that means a lost alert.
func Failed(ctx context.Context) (units []string, err error) {
	var names []string
	for _, job := range jobs {
		names = append(names, job.unit, job.trigger)
	}
	states, err := service.States(ctx, names)
	if err != nil {
		return nil, err
	}
	byName := map[string]service.State{}
	for _, state := range states {
		byName[state.Name] = state
	}
	for _, job := range jobs {
		if byName[job.trigger].IsTurnedOn() && hasFailed(byName[job.unit]) {
			units = append(units, job.unit)
		}
	}
	return units, nil
}

func hasFailed(unit service.State) bool {
	if unit.Name != StatusUnit {
		return unit.Active == "failed"
	}
	return exists(alertMarker)
}

// IsBackupRunning reports whether a run of [BackupUnit] is under way.
func IsBackupRunning(ctx context.Context) (bool, error) {
	state, err := backup.RunProgram(ctx, "systemctl", "show", "--value", "--property=ActiveState", BackupUnit)
	return strings.HasSuffix(state, "activating"), err
}

// RunBackup starts [BackupUnit], and waits for its end.
func RunBackup(ctx context.Context) error {
	_, err := backup.RunProgram(ctx, "systemctl", "start", BackupUnit)
	return err
}

// RecordAlert records whether an alert was lost. It does nothing outside [StatusUnit], where another program
// may have been used.
func RecordAlert(isLost bool) error { return record(alertMarker, isLost) }

// RecordHeartbeat is like [RecordAlert], for the heartbeat.
func RecordHeartbeat(isLost bool) error { return record(heartbeatMarker, isLost) }

func record(marker string, isLost bool) error {
	switch {
	case !IsStatusUnit():
		return nil
	case isLost:
		return safefs.WriteFile(marker, nil, 0o644)
	}
	return safefs.IgnoreNotExist(os.Remove(marker))
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
