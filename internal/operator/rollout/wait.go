// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

// WaitForSync polls OpenBao until all hosts except skipHosts match the fleet file, or until the
// deadline. It does not wait for a quarantined or disabled host. If diff is not nil, it serves as the result of the first poll.
//
// WaitForSync returns the last diff and the hosts that are still out of sync. The hints in that
// diff include the full join command.
func WaitForSync(bao *openbao.Client, r Rollout, diff *planner.Diff, deadline time.Time, skipHosts []string) (_ *planner.Diff, outOfSync []string) {
	r.Options.NoSSH = true
	r.Options.AfterApply = true
	r.Options.NamedHosts = nil // otherwise a pending attestation would appear as another planned reset
	for {
		start := time.Now()
		if diff == nil {
			_, diff = r.compare(bao, snapshot.PlanQuery{Hosts: r.OnlyHosts, SkipOtherRoles: true})
		}
		outOfSync = lists.Subtract(diff.OutOfSyncHosts(), skipHosts...)
		// Poll less often if the comparison is slow, as it is for a large fleet.
		delay := min(max(2*time.Second, 2*time.Since(start)), time.Until(deadline))
		mayStillSync := lists.Subtract(outOfSync, diff.Blocked...)
		if len(mayStillSync) == 0 || delay <= 0 {
			break
		}
		if bao.Err() != nil || !sleep.For(bao.Context(), delay) {
			break
		}
		diff = nil
	}
	r.addJoinHints(bao.Child(), diff.Drifts)
	return diff, outOfSync
}

// addJoinHints sets the hint to the full join command for each drift that a join would fix. It
// leaves the hints unchanged if this machine cannot reach any of OpenBao's published addresses.
func (r Rollout) addJoinHints(bao *openbao.Client, drifts []*planner.Drift) {
	drifts = slices.DeleteFunc(slices.Clone(drifts), func(drift *planner.Drift) bool { return len(drift.JoinArgs) == 0 })
	if len(drifts) == 0 {
		return
	}
	if command := r.baseJoinCommand(bao); bao.Err() == nil {
		for _, drift := range drifts {
			drift.Hint = "run this on the host: " + termsafe.Command(slices.Concat(command, drift.JoinArgs)...)
		}
	}
}
