// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"

	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/report"
)

// checkAlarms turns the alarms that the host has reported into findings, including kinds that omen does not know.
func (c *checker) checkAlarms(h *host) {
	if h.Report == nil {
		return
	}
	for _, a := range h.Report.Alarms {
		if f := c.addAlarm(h, a); f != nil {
			f.alarm = a.Kind
			f.isRepeated = slices.Contains(h.explainedAlarms, a.Kind)
		}
	}
}

// addAlarm returns nil if the alarm needs no finding. A failed renewal always has the level [Problem], even
// though the host reports it as "info" while its certificate is still fresh.
func (c *checker) addAlarm(h *host, a report.Alarm) *Finding {
	age := c.formatAge(a.Since)
	var f *Finding
	switch {
	case hostNotes[a.Kind] != "":
		return c.addHostNote(h, hostNotes[a.Kind])
	case a.Kind == alarm.KindAttestation, a.Kind == alarm.KindRestriction, a.Kind == alarm.KindLoginKey:
		return c.noteAlarmAboutOpenBao(h, a.Kind)
	case h.IsRestricted() && followsFromRestriction(a.Kind):
		return nil
	case a.Kind == alarm.KindRenewal:
		return c.add(Problem, StepInstall, h.Name, "The host reports a failed renewal, or that omen-agent.service is not renewing as configured (level %s, for the last %s).", a.Level, age).
			withHint(renewHint).withHostCommand(runline.AgentRenew())
	case a.Kind == alarm.KindSetup:
		f = c.add(Problem, StepInstall, h.Name, "A local check on the host has been failing for %s.", age)
	case a.Level == alarm.Critical.String() && a.Kind != alarm.KindCAExpiry: // CA expiry has its own fleet-wide finding
		f = c.add(Problem, StepInstall, h.Name, "The host has reported the critical alarm %s for the last %s.", a.Kind, age)
	case a.Level == alarm.Info.String():
		return nil
	default:
		f = c.add(Warning, StepInstall, h.Name, "The host has reported the alarm %s for the last %s.", a.Kind, age)
	}
	return f.withHint(statusHint).withHostCommand(runline.AgentStatus())
}

// noteAlarmAboutOpenBao covers an alarm about records that the other checks read themselves. If those checks
// have found nothing, the alarm is outdated, or is about a host that they have not seen.
func (c *checker) noteAlarmAboutOpenBao(h *host, kind string) *Finding {
	reportsIt := func(f *Finding) bool { return f.Step == StepKeylime }
	if kind == alarm.KindLoginKey {
		reportsIt = func(f *Finding) bool { return f.Host == h.Name && f.alarm == kind }
	}
	if slices.ContainsFunc(c.findings, reportsIt) {
		return nil
	}
	if c.disprovesAlarm(h, kind) {
		return nil
	}
	return c.addHostNote(h, "The host's last report has the alarm "+kind+".")
}

// disprovesAlarm reports whether the snapshot has current records of all hosts that the alarm may be about.
func (c *checker) disprovesAlarm(h *host, kind string) bool {
	if !c.HasAllHosts || c.Keylime == nil || c.Keylime.Outage() != nil {
		return false
	}
	if kind == alarm.KindAttestation { // OpenBao has no records of a second verifier
		return c.Keylime.Poll.By == h.Name
	}
	return kind == alarm.KindRestriction
}
