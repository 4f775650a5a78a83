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
func Look(bao *openbao.Client, r Rollout, diff *fleet.Diff, deadline time.Time, skipHosts []string) (_ *fleet.Diff, outOfSync []string) {
	for r.Options.NoSSH = true; ; diff = nil {
		start := time.Now()
		if diff == nil {
			_, diff = r.compare(bao)
		}
		outOfSync = fleet.Minus(diff.Behind(), skipHosts...)
		delay := min(max(2*time.Second, 2*time.Since(start)), time.Until(deadline)) // a large fleet is read less often
		if len(outOfSync) == 0 || delay <= 0 || bao.Err() != nil || !openbao.Sleep(bao.Context(), delay) {
			r.addJoinHints(bao.Try(), diff.Gaps)
			return diff, outOfSync
		}
	}
}

// addJoinHints leaves the remedies as they are if no address of the fleet answers here.
func (r Rollout) addJoinHints(bao *openbao.Client, drifts []*fleet.Gap) {
	drifts = slices.DeleteFunc(slices.Clone(drifts), func(drift *fleet.Gap) bool { return len(drift.Join) == 0 })
	if len(drifts) == 0 {
		return
	}
	if command := r.baseJoinCommand(bao); bao.Err() == nil {
		for _, drift := range drifts {
			drift.Remedy = "run there: " + termsafe.Command(slices.Concat(command, drift.Join)...)
		}
	}
}
