// SPDX-License-Identifier: Apache-2.0

package health

import (
	"cmp"

	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/util/termsafe"
)

// checkJobs reports the jobs on this machine whose last run has failed, and notes those that the machine lacks.
func (c *checker) checkJobs() {
	if err := cmp.Or(c.Jobs.Err, c.Gaps.Err); err != nil {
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
	c.noteGaps()
	c.checkLostHosts()
}

func (c *checker) noteGaps() {
	note := func(message, hint string) {
		c.addGlobalFinding(NotChecked, StepJob, nil, "%s", message).withHint(hint).isNote = true
	}
	if c.Gaps.Value.Alert {
		note("This machine sends no alerts.", `"omen-setup protect --alert PROGRAM" turns them on.`)
	}
	if c.Gaps.Value.Copy {
		note("No backup of this machine is copied to another machine.", `"omen-setup protect --copy PROGRAM" turns that on.`)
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
