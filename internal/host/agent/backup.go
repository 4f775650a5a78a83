// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/diskspace"
	"funlab.casa/omen/internal/util/safefs"
)

// observeBackup describes the backup of Keylime's servers. It returns nil on any other host, and on OpenBao's
// machine, whose own fleet check watches the backup.
func (a *Agent) observeBackup(ctx context.Context) *report.Backup {
	if !slices.ContainsFunc(a.config.Certificates, isKeylimeServer) {
		return nil
	}
	backup, err := inspectBackup(ctx, a.root(), a.now())
	if err != nil {
		a.log.Warn("cannot check this machine's backup", "error", err)
		return &report.Backup{State: report.BackupUnknown}
	}
	return backup
}

func isKeylimeServer(c config.Certificate) bool {
	return c.Profile == keylime.Verifier || c.Profile == keylime.Registrar
}

func inspectBackup(ctx context.Context, root string, now time.Time) (*report.Backup, error) {
	settings, err := backupstate.ReadSettings(root)
	if safefs.IgnoreNotExist(err) != nil {
		return nil, err
	}
	openBao, err := service.States(ctx, []string{backupstate.OpenBaoUnit})
	if err != nil || settings.HasOpenBao || slices.ContainsFunc(openBao, service.State.IsTurnedOn) {
		return nil, err
	}
	job, err := backupstate.Inspect(ctx, root, now)
	if err != nil {
		return nil, err
	}
	if !job.IsOn || settings.KeyID == "" {
		return &report.Backup{State: report.BackupOff}, nil
	}
	if !report.ValidName(settings.KeyID) { // OpenBao would reject the whole report
		return nil, fmt.Errorf("%s has an invalid key_id", backupstate.SettingsFile)
	}
	backup := &report.Backup{State: report.BackupSaved, KeyID: settings.KeyID, HasFailedTest: backupstate.HasFailedTest(root)}
	if job.HasFailed {
		backup.State = report.BackupFailed
	} else if job.IsOverdue {
		backup.State = report.BackupOverdue
	}
	space, err := diskspace.Of(job.Dir)
	backup.HasLowSpace = space.IsLow()
	return backup, safefs.IgnoreNotExist(err)
}
