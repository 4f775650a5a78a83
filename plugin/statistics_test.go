// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRepeatedAlarmsDoNotEvictOthers(t *testing.T) {
	s, err := newStatistics(time.Time{})
	must.OK(t, err)
	s.addAlarm(alarm{Rule: attest.RuleClone, TPMID: "quiet"})
	for i := range 3 * maxAlarms {
		s.addAlarm(alarm{Rule: attest.RuleTicket, TPMID: "noisy", Detail: fmt.Sprint(i)})
	}
	got := s.responseData(0)["alarms"].([]map[string]any)
	if len(got) != 2 || got[0]["tpm_id"] != "quiet" || got[1]["times"] != 3*maxAlarms || got[1]["detail"] != fmt.Sprintf("%q", fmt.Sprint(3*maxAlarms-1)) {
		t.Errorf("%v", got)
	}
	for i := range maxAlarms {
		s.addAlarm(alarm{Rule: attest.RuleClone, TPMID: attest.TPMID(fmt.Sprint(i))})
	}
	if got := s.responseData(0)["alarms"].([]map[string]any); len(got) != maxAlarms || got[0]["tpm_id"] != "0" {
		t.Errorf("%d kept, the first %v", len(got), got[0])
	}
}
