// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestHostNeedsCommandOnlyIfWaitingCannotHelp(t *testing.T) {
	type status = keylimestate.Status
	for name, tc := range map[string]struct {
		status                   status
		reset, isStale           bool
		withOldPoll, withNewPoll bool
	}{
		"attested":           {status: status{State: keylimestate.Attested}},
		"switched off":       {status: status{State: keylimestate.GivenUp, Cause: keylimestate.CauseUnreachable}},
		"failing":            {status: status{State: keylimestate.Failing}, withOldPoll: true, withNewPoll: true},
		"failing, but reset": {status: status{State: keylimestate.Failing}, reset: true},
		"failing, but stale": {status: status{State: keylimestate.Failing}, isStale: true},
		"power loss":         {status: status{State: keylimestate.Failing, Cause: keylimestate.CauseUnsafeClock}},
		"violation":          {status: status{State: keylimestate.Deleted, Violation: true}, withOldPoll: true, withNewPoll: true},
		"new key":            {status: status{State: keylimestate.GivenUp, Cause: keylimestate.CauseNewAK}, withOldPoll: true, withNewPoll: true},
		"missing policy":     {status: status{State: keylimestate.NotAdded, Cause: keylimestate.CauseNoPolicy}, withNewPoll: true},
		"no programs":        {status: status{State: keylimestate.Attested, IMA: keylimestate.IMANoPrograms}, withNewPoll: true},
	} {
		observed := &Observed{Keylime: keylimestatus.NewAttestations(&keylimestate.Fleet{Poll: &keylimestate.Poll{Stale: tc.isStale}})}
		p := &hostPlanner{comparison: &comparison{observed: observed, diff: new(Diff)}, host: &fleet.Host{Name: "a"}}
		p.recordNeedForCommand(new(Step), keylimestate.Record{Settings: &keylimestate.Settings{Reset: tc.reset}, Binding: new(keylimestate.Binding), Status: tc.status})
		withNewPoll := slices.Contains(p.diff.NeedCommand, "a")
		p.diff.DiscardOldPoll(nil)
		if withOldPoll := slices.Contains(p.diff.NeedCommand, "a"); withOldPoll != tc.withOldPoll || withNewPoll != tc.withNewPoll {
			t.Errorf("%s: needs a command after an old poll: %t, and after a new poll: %t", name, withOldPoll, withNewPoll)
		}
	}
}

func TestOldPollConfirmsOnlyUnchangedHosts(t *testing.T) {
	diff := &Diff{Attested: []AttestedHost{{Host: "a"}, {Host: "b"}}}
	unconfirmed := diff.DiscardOldPoll([]string{"b", "c"})
	if !slices.Equal(unconfirmed, []string{"b"}) || !slices.Equal(diff.Attested, []AttestedHost{{Host: "a"}}) {
		t.Errorf("unconfirmed %q, attested %v", unconfirmed, diff.Attested)
	}
}
