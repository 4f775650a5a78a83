// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import "testing"

func TestPullFailureIsClearedOnlyAfterPowerLoss(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"bad-quote reboot":                    "pending power-loss DELETE ADD",
		"bad-quote":                           "failing",
		"bad-quote lower-reset-count":         "failing",
		"bad-quote reboot poll bad-quote":     "failing DELETE ADD",
		"bad-quote reboot unsafe-clock":       "failing unsafe-clock",
		"bad-quote reboot machine-down":       "failing",
		"bad-quote reboot unregistered":       "failing",
		"bad-quote reboot other-ak":           "failing",
		"bad-quote reboot other-ak registers": "failing new-ak",
		"bad-quote reboot by-hand":            "failing",
		"bad-quote reboot then-violation":     "failing power-loss",
		"bad-log reboot":                      "failing",
		"violation reboot":                    "failing violation",
	})
}

func TestPushFailureIsViolationOnlyWithAuthenticEvidence(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"push pushes-pass pushes-fail":                   "failing violation",
		"push pushes-pass other-ak pushes-fail":          "failing",
		"push pushes-pass pushes-fail latest-unreadable": "failing",
		"push violation":                                 "failing",

		"push pushes-pass pushes-fail poll latest-unreadable restart":           "failing violation",
		"push pushes-pass pushes-fail openbao-down poll latest-unreadable poll": "QUARANTINE:web",
		"push pushes-pass bad-quote pushes-pending poll pushes-fail":            "failing violation",
	})
}

func TestPushFailureIsClearedOnlyAfterPowerLoss(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"push policy pushes-pass reboot clock-set-back pushes-fail": "pending power-loss DELETE ADD",
		"push policy pushes-pass clock-set-back pushes-fail":        "failing",
		"push policy pushes-pass lower-reset-count pushes-fail":     "failing",

		"push policy pushes-pass pushes-pending reboot clock-set-back pushes-fail":                "pending power-loss DELETE ADD",
		"push policy pushes-pass pushes-pass reboot clock-set-back pushes-fail second-deleted":    "pending power-loss DELETE ADD",
		"push policy pushes-pass pushes-fail reboot clock-set-back pushes-fail second-unreadable": "failing",
	})
}

func TestChangedAKProvesNoPowerLoss(t *testing.T) {
	f := runScenario(t, "bad-quote reboot other-ak registers")
	if got := f.controller.diagnoses["web"]; got != unexplained {
		t.Errorf("got the diagnosis %d", got)
	}
}
