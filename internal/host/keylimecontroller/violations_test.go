// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestRecordedViolationCausesQuarantine(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"keeps-violations recorded":                     "attested",
		"keeps-violations poll recorded follow-up":      "attested",
		"keeps-violations recorded poll":                "attested QUARANTINE:web",
		"keeps-violations recorded poll restart":        "attested",
		"keeps-violations recorded poll reset":          "attested",
		"keeps-violations recorded poll verifier-down":  "poll-failed attested QUARANTINE:web",
		"keeps-violations recorded quarantine-off poll": "attested",
		"recorded poll": "attested",
	})
}

func TestResetClearsOnlyViolationThatOpenBaoKnows(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"keeps-violations violation poll new-settings reset": "pending DELETE ADD",
		"keeps-violations new-settings reset violation":      "failing violation",
		"keeps-violations new-settings reset then-violation": "attested",
	})
}

func TestViolationIsConfirmedSoonerThanNextRegularPoll(t *testing.T) {
	for steps, want := range map[string]time.Duration{"": time.Minute, "violation": confirmationDelay, "violation poll": time.Minute} {
		if got := runScenario(t, steps).controller.nextInterval(); got != want {
			t.Errorf("%q: got %s", steps, got)
		}
	}
}

func TestRestrictionsRaiseAlarmsOnController(t *testing.T) {
	f := runScenario(t, "keeps-violations quarantine-off")
	f.web().Requirement = &keylimestate.RequirementStatus{Cause: "given-up", Restricted: true}
	f.stored.Clock = &keylimestate.ClockStatus{Stopped: true, Unattested: 4, Hosts: 5, Names: []string{"db", "mail"}}
	f.poll()
	if got := f.alarms; len(got) != 2 || got[0].Level != alarm.Critical || got[1].Kind != agent.AlarmRestriction || !strings.HasSuffix(got[1].Reason, "web (given-up)") {
		t.Fatalf("got %+v", got)
	}
	if got := f.alarms[0].Reason; !strings.Contains(got, "(db, mail and 2 more)") || !strings.Contains(got, "omen quarantine NAME") {
		t.Errorf("got %q", got)
	}
}
