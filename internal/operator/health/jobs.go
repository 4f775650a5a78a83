// SPDX-License-Identifier: Apache-2.0

package health

import (
	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/util/termsafe"
)

// checkJobs reports the jobs on this machine whose last run has failed.
func (c *checker) checkJobs() {
	if c.Jobs.Err != nil {
		c.addGlobalFinding(NotChecked, StepJob, nil, "Cannot check Omen's jobs on this machine: %v.", c.Jobs.Err).isNote = true
	}
	for _, unit := range c.Jobs.Value {
		hint := "To see why, run: " + termsafe.Command("journalctl", "-u", unit)
		if unit == jobs.StatusUnit {
			c.addGlobalFinding(Problem, StepJob, nil, "%s could not send its last alert, and tries again at its next run.", unit).withHint(hint)
		} else {
			c.addGlobalFinding(Problem, StepJob, nil, "The last run of %s has failed.", unit).withHint(hint + retryHint(unit))
		}
	}
}

// retryHint returns how to repeat a job, if that is harmless.
func retryHint(unit string) string {
	if unit != jobs.BackupUnit {
		return ""
	}
	return "\nTo try again, run: " + termsafe.Command("systemctl", "start", unit)
}
