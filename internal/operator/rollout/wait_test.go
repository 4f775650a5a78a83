// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestPollCountsOnlyIfItStartedAfterChange(t *testing.T) {
	change := time.Now()
	// OpenBao's clock is an hour ahead.
	poll := func(second, took int) *keylimestate.Poll {
		return &keylimestate.Poll{At: change.Add(time.Hour + time.Duration(second)*time.Second), Took: took}
	}
	for name, tc := range map[string]struct {
		reads []*keylimestate.Poll // two seconds apart
		want  bool
	}{
		"first read":             {[]*keylimestate.Poll{poll(0, 0)}, false},
		"same poll":              {[]*keylimestate.Poll{poll(0, 1), poll(0, 1), poll(0, 1)}, false},
		"later poll":             {[]*keylimestate.Poll{poll(0, 1), poll(0, 1), poll(3, 1)}, true},
		"later poll, read twice": {[]*keylimestate.Poll{poll(0, 1), poll(0, 1), poll(3, 1), poll(3, 1)}, true},
		"slow poll":              {[]*keylimestate.Poll{poll(0, 1), poll(0, 1), poll(3, 4)}, false},
		"slow poll, read often":  {[]*keylimestate.Poll{poll(0, 1), poll(0, 1), poll(3, 4), poll(3, 4), poll(3, 4)}, false},
		"first poll ever":        {[]*keylimestate.Poll{nil, nil, poll(3, 1)}, true},
	} {
		watch := pollWatch{since: change}
		var got bool
		for i, read := range tc.reads {
			got = watch.hasNewPoll(read, change.Add(time.Duration(2*i)*time.Second))
		}
		if got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestVisitOfKeylimeServerAffectsEveryAttestation(t *testing.T) {
	r := Rollout{Fleet: mustParse(t, "[host.node]\nagent = 'node.test'\n[host.server]\nverifier = 'server.test'\n")}
	for visited, want := range map[string][]string{"node": {"node"}, "server": {"node", "server"}} {
		r.Visited = []*planner.HostDiff{{Host: visited}}
		if got := r.affectedAttestations(); !slices.Equal(got, want) {
			t.Errorf("%s: got %q", visited, got)
		}
	}
}
