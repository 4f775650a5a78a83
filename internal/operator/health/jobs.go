// SPDX-License-Identifier: Apache-2.0

package health

import (
	"cmp"
	"strings"

	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/util/diskspace"
	"funlab.casa/omen/internal/util/termsafe"
)

// checkJobs reports the jobs on this machine whose last run has failed, and notes those that the machine lacks.
func (c *checker) checkJobs() {
	if err := cmp.Or(c.Jobs.Err, c.Gaps.Err, c.Risks.Err); err != nil {
		c.addGlobalFinding(NotChecked, StepJob, nil, "Cannot check Omen's jobs on this machine: %v.", err).isNote = true
	}
	for _, unit := range c.Jobs.Value {
		hint := "To see why, run: " + termsafe.Command("journalctl", "-u", unit)
		if unit == jobs.StatusUnit {
			c.addGlobalFinding(Problem, StepJob, nil, "%s could not send its last alert, and tries again at its next run.", unit).withHint(hint)
		} else {
			c.addGlobalFinding(Problem, StepJob, nil, "The last run of %s has failed.", unit).withHint(hint + retryHint(unit))
		}
	}
	c.checkRisks()
	c.noteGaps()
	c.checkLostHosts()
}

func (c *checker) checkRisks() {
	risks := c.Risks.Value
	for _, disk := range risks.LowDisks {
		c.addGlobalFinding(Warning, StepJob, nil, "Only %s of %s are free on the disk of %s.", diskspace.Format(disk.Free), diskspace.Format(disk.Total), strings.Join(disk.Dirs, ", ")).
			withHint("Free some space. A full disk stops whatever writes to it: OpenBao, the backup, and alerts by mail.")
	}
	if risks.IsBackupOverdue {
		c.addGlobalFinding(Warning, StepJob, nil, "The backup is overdue.").withHint("To see when it has last run, run: " + backupStatusCommand + retryHint(jobs.BackupUnit))
	}
	if risks.HasFailedTest {
		c.addGlobalFinding(Problem, StepJob, nil, "The restore of this machine could not send its test alert, its backup or its heartbeat.").
			withHint(`"omen-setup protect" tests them again, and names the cause.`)
	}
	if risks.IsHeartbeatLost {
		c.addGlobalFinding(Problem, StepJob, nil, "%s could not send its last heartbeat, and tries again at its next run.", jobs.StatusUnit).
			withHint("To see why, run: " + termsafe.Command("journalctl", "-u", jobs.StatusUnit))
	}
}

func (c *checker) noteGaps() {
	note := func(message, hint string) {
		c.addGlobalFinding(NotChecked, StepJob, nil, "%s", message).withHint(hint).isNote = true
	}
	if c.Gaps.Value.Alert {
		note("This machine sends no alerts.", `"omen-setup protect --alert ADDRESS" turns them on.`)
	}
	if c.Gaps.Value.Copy {
		note("No backup of this machine is copied to another machine.", `"omen-setup protect --copy HOST:DIRECTORY" turns that on.`)
	}
	if c.Gaps.Value.Changes {
		note("The backup runs only at night, because its token may not look for changes.",
			`"omen-setup protect" replaces an expired token, and updates the policy omen-backup unless you have edited it.`)
	}
	if c.Gaps.Value.Heartbeat {
		note("Nothing watches this machine, so no alert is sent if it dies.", `"omen-setup protect --heartbeat URL" changes that, and "--heartbeat none" ends this note.`)
	}
	if c.Gaps.Value.AutoUnseal {
		note("Auto-unseal is off, so no host can renew after OpenBao restarts, until you unseal it.",
			`See "Unseal OpenBao automatically" in /usr/share/doc/omen/docs/outages.md`)
	}
}

// checkLostHosts reports a fleet that would otherwise look like a new one.
func (c *checker) checkLostHosts() {
	if c.HadHosts && c.HasAllHosts && len(c.Hosts) == 0 {
		c.addGlobalFinding(Problem, StepLogin, nil, "OpenBao has no hosts, although an earlier check has seen some.").
			withHint(`See "Check the whole fleet on a timer" in /usr/share/doc/omen/docs/monitoring.md`)
	}
}

// retryHint returns how to repeat a job, if that is harmless.
func retryHint(unit string) string {
	if unit != jobs.BackupUnit {
		return ""
	}
	return "\nTo try again, run: " + termsafe.Command("systemctl", "start", unit)
}
