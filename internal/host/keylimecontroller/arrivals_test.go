// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"testing"
	"time"
)

func TestFollowUpPollsWaitForNewHost(t *testing.T) {
	for steps, want := range map[string]bool{
		"":                            false,
		"absent unbound unregistered": true, // its Keylime agent has yet to start
		"absent unbound machine-down": true,
		"absent":                      false, // an administrator has deleted the agent
		"absent unbound no-attest":    false,
		"given-up machine-down":       false,
		"violation new-settings":      false,
	} {
		t.Run(steps, func(t *testing.T) {
			f := runScenario(t, steps)
			arrivals := &f.controller.arrivals
			if !f.controller.poll(t.Context(), false) {
				t.Error("no follow-up poll just after the fleet's first poll")
			}
			arrivals.setupDeadline = arrivals.setupDeadline.Add(-arrivalWindow)
			if got := f.controller.poll(t.Context(), false); got != want {
				t.Errorf("follow-up poll: got %t, want %t (%s)", got, want, f.outcome())
			}
			for key := range arrivals.deadlines {
				arrivals.deadlines[key] = time.Now()
			}
			for range 2 {
				if f.controller.poll(t.Context(), false) {
					t.Errorf("the follow-up polls continue after the window (%s)", f.outcome())
				}
			}
		})
	}
}

func TestRestartCausesNoFollowUpPolls(t *testing.T) {
	f := runScenario(t, "poll restart")
	if f.controller.poll(t.Context(), false) {
		t.Error("a follow-up poll is due, although every host is attested")
	}
}
