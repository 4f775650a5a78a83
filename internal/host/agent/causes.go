// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"slices"
	"time"

	"funlab.casa/omen/internal/shared/observed"
)

// CausesAndEffects shortens the alarms for text output. The causes are a restriction of this host, or else a
// failed renewal. The effects are the other alarms, without those that only repeat a cause or an expiry.
func (s *Status) CausesAndEffects(now time.Time) (causes, effects []Alarm) {
	for _, a := range s.Alarms {
		var c Certificate
		if i := slices.IndexFunc(s.Certificates, func(c Certificate) bool { return c.Name == a.Certificate }); i >= 0 {
			c = s.Certificates[i]
		}
		isFailure := s.Failure != nil && a == renewalAlarm(s)
		presentsExpired := c.Observed == observed.NotInUse && now.After(c.NotAfter)
		switch {
		case a.Kind == AlarmRestriction && s.Restriction != "":
			causes = slices.Insert(causes, 0, a)
		case isFailure && s.IsFailureRestriction():
		case isFailure:
			causes = append(causes, a)
		case a.Kind == AlarmCheckIn && s.hasFailedLogin():
		case a.Kind == AlarmNotServed && presentsExpired:
		case a.Kind == AlarmExpiry && c.Serial != "":
			a.Reason = c.DescribeExpiry(now) // without the failure
			effects = append(effects, a)
		default:
			effects = append(effects, a)
		}
	}
	return causes, effects
}

// IsFailureRestriction reports whether the last renewal has failed because of the present restriction.
func (s *Status) IsFailureRestriction() bool {
	return s.Restriction != "" && s.Failure != nil && s.Failure.Restricted
}

func (s *Status) hasFailedLogin() bool {
	return s.Failure != nil && slices.Contains([]Step{StepChallenge, StepLogin}, s.Failure.Step)
}
