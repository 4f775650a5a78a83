// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
)

func TestStalledAgentIsNotDeleted(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"retrying":              "unreachable",
		"retrying poll removed": "DELETE UNREGISTER DONE",
		"retrying poll minutes-later new-settings":  "unreachable stalled",
		"retrying poll minutes-later machine-down":  "unreachable",
		"retrying poll minutes-later passes":        "attested",
		"retrying was-stalled new-settings":         "unreachable stalled",
		"retrying was-stalled by-hand verify-fails": "unreachable unverified",

		// The verifier still polls an agent that has switched to mTLS, but cannot connect.
		"retrying was-stalled no-marker was-plain new-settings": "pending DELETE ADD",
	})
}

func TestVerifierIsRestartedOnlyForStall(t *testing.T) {
	const stalled = " retrying poll minutes-later"
	for steps, want := range map[string]struct{ restart, alarm bool }{
		"local-verifier":                                          {},
		"local-verifier retrying poll":                            {},
		"local-verifier given-up poll minutes-later":              {},
		"local-verifier" + stalled + " machine-down":              {},
		"local-verifier" + stalled:                                {restart: true},
		"local-verifier" + stalled + " poll":                      {restart: true},
		"local-verifier" + stalled + " poll minutes-later passes": {restart: true},
		"local-verifier" + stalled + " poll minutes-later":        {restart: true, alarm: true},
		"local-verifier restart-fails" + stalled + " poll poll":   {alarm: true},
		stalled: {alarm: true},
	} {
		f := runScenario(t, "quarantine-off "+steps)
		hasAlarm := slices.ContainsFunc(f.alarms, func(a agent.Alarm) bool { return a.Kind == agent.AlarmVerifier })
		if slices.Contains(f.events, "RESTART") != want.restart || hasAlarm != want.alarm {
			t.Errorf("%s: got the events %v and the alarms %v", steps, f.events, f.alarms)
		}
		if logged := strings.Count(f.log.String(), "cannot restart"); f.restartErr != nil && logged != 1 {
			t.Errorf("%s: the failure was logged %d times", steps, logged)
		}
	}
}
