// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// Look returns how the hosts differ from the file, with the join line in the remedies. It begins with
// the known difference, unless that is nil. It compares again until only hosts of without are behind,
// or the deadline has passed.
func Look(bao *openbao.Client, r Rollout, diff *fleet.Diff, deadline time.Time, without []string) (_ *fleet.Diff, behind []string) {
	for r.Options.NoSSH = true; ; diff = nil {
		began := time.Now()
		if diff == nil {
			_, diff = r.compare(bao)
		}
		behind = fleet.Minus(diff.Behind(), without...)
		pause := min(max(2*time.Second, 2*time.Since(began)), time.Until(deadline)) // a large fleet is read less often
		if len(behind) == 0 || pause <= 0 || bao.Err() != nil || !openbao.Sleep(bao.Context(), pause) {
			r.addJoinLines(bao.Try(), diff.Gaps)
			return diff, behind
		}
	}
}

// addJoinLines leaves the remedies as they are if no address of the fleet answers here.
func (r Rollout) addJoinLines(bao *openbao.Client, gaps []*fleet.Gap) {
	gaps = slices.DeleteFunc(slices.Clone(gaps), func(g *fleet.Gap) bool { return len(g.Join) == 0 })
	if len(gaps) == 0 {
		return
	}
	if line := r.joinLine(bao); bao.Err() == nil {
		for _, g := range gaps {
			g.Remedy = "run there: " + termsafe.Command(slices.Concat(line, g.Join)...)
		}
	}
}
