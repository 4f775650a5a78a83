// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/report"
)

const (
	backupStatusCommand = "systemctl status omen-backup.timer omen-backup.service"
	keylimeBackupGuide  = `See "Back up Keylime's machine" in /usr/share/doc/omen/docs/outages.md`
)

// checkBackup checks the backup that the host of Keylime's servers reports.
func (c *checker) checkBackup(h *host) {
	if h.Report == nil || h.Report.Backup == nil {
		return
	}
	backup := h.Report.Backup
	switch backup.State {
	case report.BackupSaved:
	case report.BackupOff:
		c.add(NotChecked, StepJob, h.Name, "Keylime's servers have no backup.").withHint(keylimeBackupGuide).isNote = true
	case report.BackupFailed:
		c.add(Problem, StepJob, h.Name, "The last backup of Keylime's servers has failed.").withHint("To see why, run on the host: journalctl -u omen-backup.service")
	case report.BackupOverdue:
		c.add(Warning, StepJob, h.Name, "The backup of Keylime's servers is overdue.").withHint("To see when it has last run, run on the host: " + backupStatusCommand)
	default:
		c.add(NotChecked, StepJob, h.Name, "The host cannot tell whether its backup works.").withHint("To see why, run on the host: journalctl -u omen-agent.service")
	}
	if backup.HasFailedTest {
		c.add(Problem, StepJob, h.Name, "The restore of this host could not send its test alert or its backup.").
			withHint(`"omen-setup protect" on the host tests them again, and names the cause.`)
	}
	if backup.HasLowSpace {
		c.add(Warning, StepJob, h.Name, "Less than a tenth, and less than 1 GB, is free on the disk of the host's backups.").withHint("Free some space.")
	}
	if backup.KeyID != "" {
		c.checkBackupKey(h, backup.KeyID)
	}
}

func (c *checker) checkBackupKey(h *host, id string) {
	switch err := c.BackupKeys.Err; {
	case openbao.IsTokenDenied(err): // no token of another namespace can list the keys
		c.add(NotChecked, StepJob, h.Name, "This token may not check that OpenBao has the key of the host's backups.").withHint(keylimeBackupGuide).isNote = true
	case err != nil:
		c.add(NotChecked, StepJob, h.Name, "Cannot check that OpenBao has the key of the host's backups: %v.", err)
	case !slices.Contains(c.BackupKeys.Value, id):
		c.add(Problem, StepJob, h.Name, "OpenBao no longer has the key of the host's backups, so nothing can decrypt them.").
			withHint(`"omen-setup protect" on the host creates a new key. ` + keylimeBackupGuide)
	}
}
