// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"slices"
	"time"

	"funlab.casa/omen/internal/fleet"
	"funlab.casa/omen/internal/openbao"
	"funlab.casa/omen/internal/plain"
)

// Look compares the file with OpenBao and the reports again, and puts the join line into the
// remedies. With a deadline it goes on until only hosts of without are behind, or the time is over.
func Look(bao *openbao.Client, r Rollout, deadline time.Time, without []string) (diff *fleet.Diff, behind []string) {
	r.Options.NoSSH = true
	for {
		began := time.Now()
		_, diff = r.compare(bao)
		behind = fleet.Minus(diff.Behind(), without...)
		pause := min(max(2*time.Second, 2*time.Since(began)), time.Until(deadline)) // a large fleet is read less often
		if len(behind) == 0 || pause <= 0 || bao.Err() != nil || !openbao.Sleep(bao.Context(), pause) {
			addJoinLines(bao.Try(), diff.Gaps)
			return diff, behind
		}
	}
}

// addJoinLines leaves the remedies as they are if no address of the fleet answers here.
func addJoinLines(bao *openbao.Client, gaps []*fleet.Gap) {
	gaps = slices.DeleteFunc(slices.Clone(gaps), func(g *fleet.Gap) bool { return len(g.Join) == 0 })
	if len(gaps) == 0 {
		return
	}
	if line := JoinLine(bao, nil); bao.Err() == nil {
		for _, g := range gaps {
			g.Remedy = "run there: " + plain.Command(slices.Concat(line, g.Join)...)
		}
	}
}
