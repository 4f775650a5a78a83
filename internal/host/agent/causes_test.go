// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/observed"
)

func TestPowerCutHasOneCause(t *testing.T) {
	now := time.Now()
	s := &State{Time: now, Status: &Status{Failure: &Failure{Step: StepChallenge, Message: "unreachable"}}}
	expired := install.Certificate{Name: "web", Serial: "01", NotAfter: now.Add(-time.Hour)}
	s.Certificates = []Certificate{{Certificate: expired, Observed: observed.NotInUse}}
	s.raiseAlarms()
	s.raise(AlarmNotServed, alarm.Warning, "web", "expired")
	s.raise(AlarmCheckIn, alarm.Info, "", "unreachable")
	s.raise(AlarmSetup, alarm.Warning, "", "disk full")
	const want = "[{renewal info  the last renewal failed at step challenge}] [{expiry critical web expired 1h00m ago} {setup warning  disk full}]"
	if got := fmt.Sprint(s.CausesAndEffects(now)); got != want || len(s.Alarms) != 5 {
		t.Errorf("got %s from %v", got, s.Alarms)
	}
}
