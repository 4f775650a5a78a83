// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"time"

	"funlab.casa/omen/internal/shared/alarm"
)

// note records something that may be intended. The status prints the text, and the report has the kind.
func (s *State) note(kind, text string) {
	s.notes = appendUnique(s.notes, kind)
	s.Warnings = appendUnique(s.Warnings, text)
}

func (s *State) assessNotes(f *facts) {
	s.assessConfinement(f.confinement)
	for _, c := range s.Certificates {
		if probe := f.services[c.Name].probe; probe != nil && probe.LacksIntermediate {
			s.note(alarm.NoteLeafOnly, c.Name+": the service sends no intermediate CA, so clients that trust only the root reject it")
		}
	}
	for _, secret := range s.Secrets {
		if secret.DroppedKeys != "" {
			s.note(alarm.NoteDroppedKey, "secret "+secret.Name+": its latest value no longer has "+secret.DroppedKeys+
				`. If the service needs that, see "Restore an earlier value" in the manual (secrets.md). `+
				"This note ends with the secret's next change, or the next boot")
		}
	}
	for _, job := range f.otherJobs {
		s.note(alarm.NoteOtherJob, job)
	}
}

// otherJobs is like [Agent.ConflictingJobs], but trusts an empty result for an hour. The search reads
// every timer and cron job of the host, and the scripts that they run.
func (a *Agent) otherJobs(ctx context.Context) []string {
	now := a.now()
	if last := a.noOtherJobsAt.Load(); last != nil && now.Sub(*last) < time.Hour {
		return nil
	}
	jobs := a.ConflictingJobs(ctx)
	if len(jobs) == 0 {
		a.noOtherJobsAt.Store(&now)
	}
	return jobs
}
