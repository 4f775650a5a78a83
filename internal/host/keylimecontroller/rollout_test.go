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

func TestRebootedHostKeepsPolicyWhileNewPolicyIsHeldBack(t *testing.T) {
	const held = "quarantine-off new-settings policy db-fails-policy "
	for steps, want := range map[string]struct{ outcome, policy string }{
		"old-policy":                                {outcome: "attested rollout", policy: "old"},
		"old-policy retrying":                       {outcome: "unreachable rollout", policy: "old"},
		"old-policy given-up":                       {outcome: "pending DELETE ADD", policy: "old"},
		"old-policy given-up missing-policy":        {outcome: "pending DELETE ADD", policy: "old"},
		"old-policy bad-quote reboot":               {outcome: "pending power-loss DELETE ADD", policy: "old"},
		"old-policy given-up poll passes":           {outcome: "attested rollout DELETE ADD", policy: "old"},
		"old-policy given-up poll given-up":         {outcome: "given-up rollout DELETE ADD", policy: "old"},
		"old-policy given-up poll given-up restart": {outcome: "pending DELETE ADD DELETE ADD", policy: "old"},
		"old-policy given-up poll passes db-passes": {outcome: "pending DELETE ADD DELETE ADD", policy: "base"},
		"old-policy violation poll reset":           {outcome: "failing rollout violation", policy: "old"},
		"old-policy given-up other-ak registers":    {outcome: "given-up new-ak", policy: "old"},
		"old-policy given-up old-policy-deleted":    {outcome: "given-up rollout", policy: "old"},
		"old-policy poll absent":                    {outcome: "not-added rollout"},
		"given-up":                                  {outcome: "pending DELETE ADD"},
		"given-up policies-unreadable":              {outcome: "given-up refused"},
		"given-up uses-ima":                         {outcome: "given-up rollout"},
		"given-up by-hand":                          {outcome: "given-up rollout"},

		"old-policy given-up add-fails poll poll keylime-recovers restart": {outcome: "pending DELETE ADD ADD ADD", policy: "old"},
	} {
		t.Run(steps, func(t *testing.T) {
			f := runScenario(t, held+steps)
			var policy string
			if a := f.agent(); a != nil {
				policy = a.RuntimePolicy
			}
			if got := f.outcome(); got != want.outcome || policy != want.policy {
				t.Errorf("got %q with the policy %q, want %+v\n%s", got, policy, want, &f.log)
			}
		})
	}
}
