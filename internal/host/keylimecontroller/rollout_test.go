// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"log/slog"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestNewPolicyGoesToOneHostFirst(t *testing.T) {
	for name, tc := range map[string]struct {
		state    keylimestate.State // of the host that may already have the new policy
		findings keylimestate.Findings
		waited   time.Duration
		admitted int // of five other hosts
	}{
		"untried":                  {keylimestate.Attested, keylimestate.Findings{Policy: "old"}, 0, 1},
		"on trial":                 {keylimestate.Pending, keylimestate.Findings{Policy: "new"}, 0, 0},
		"passed":                   {keylimestate.Attested, keylimestate.Findings{Policy: "new", IMA: keylimestate.IMAHasPrograms}, 0, 5},
		"IMA log unreadable":       {keylimestate.Attested, keylimestate.Findings{Policy: "new", IMA: keylimestate.IMAUnreadable}, 0, 1},
		"passed without measuring": {keylimestate.Attested, keylimestate.Findings{Policy: "new", IMA: keylimestate.IMANoPrograms}, 0, 1},
		"failed":                   {keylimestate.Failing, keylimestate.Findings{Policy: "new"}, time.Hour, 0},
		"failed after measuring":   {keylimestate.Failing, keylimestate.Findings{Policy: "new", IMA: keylimestate.IMAHasPrograms}, 0, 0},
		"no verdict":               {keylimestate.Pending, keylimestate.Findings{Policy: "new"}, time.Hour, 1},
		"switched off":             {keylimestate.GivenUp, keylimestate.Findings{Policy: "new"}, 0, 1},
	} {
		p := New(slog.New(slog.DiscardHandler), nil).newPoll()
		p.hosts = map[string]*hostState{"first": {status: keylimestate.Status{State: tc.state, Findings: tc.findings}}}
		p.lapses.current = map[string]lapse{"first": {since: time.Now().Add(-tc.waited)}}
		r := p.newRollout()
		admitted := 0
		for range 5 {
			h := &hostState{}
			h.Settings = &keylimestate.Settings{Policy: "new"}
			if r.admit(h, "new") == nil {
				admitted++
			}
		}
		if admitted != tc.admitted {
			t.Errorf("%s: %d hosts got the policy, want %d", name, admitted, tc.admitted)
		}
	}
}

func TestRolloutHoldsOnlyHostsThatWouldChangePolicy(t *testing.T) {
	for name, tc := range map[string]struct {
		current, configured, requested string
		held                           bool
	}{
		"new policy":    {"old", "new", "new", true},
		"same policy":   {"new", "new", "new", false},
		"manual policy": {"", "new", "kept", false},
		"no policy":     {"old", "", "", false},
	} {
		r := &rollout{held: map[string]error{tc.requested: onTrialError(tc.requested, "first")}}
		h := &hostState{}
		h.Settings = &keylimestate.Settings{Policy: tc.configured}
		h.status.Policy = tc.current
		if err := r.admit(h, tc.requested); (err != nil) != tc.held {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
