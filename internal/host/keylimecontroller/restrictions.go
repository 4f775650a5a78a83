// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"fmt"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// trackRestrictions derives the alarms about require_attestation from the records in OpenBao. A
// restricted host raises an alarm too, but an intruder can silence that alarm.
func (p *poll) trackRestrictions() {
	if p.fleet == nil {
		return
	}
	p.restrictionAlarms = nil
	if p.fleet.Clock.IsStopped() {
		reason := p.fleet.Clock.Describe() + ". " + keylimestate.StoppedClockHint
		p.restrictionAlarms = append(p.restrictionAlarms, agent.Alarm{Kind: agent.AlarmRestriction, Level: alarm.Critical, Reason: reason})
	}
	var hosts []string
	for _, h := range p.fleet.Hosts {
		if h.Active && h.Requirement.IsRestricted() {
			hosts = append(hosts, fmt.Sprintf("%s (%s)", h.Name, h.Requirement.Cause))
		}
	}
	if len(hosts) > 0 {
		reason := "for lack of attestation, OpenBao restricts " + joinFirstFew(hosts, ", ")
		p.restrictionAlarms = append(p.restrictionAlarms, agent.Alarm{Kind: agent.AlarmRestriction, Level: alarm.Warning, Reason: reason})
	}
}
