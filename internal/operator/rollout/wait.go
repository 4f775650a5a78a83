// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

// WaitForSync polls OpenBao until all hosts except skipHosts match the fleet file, or until the
// deadline. It does not wait for a quarantined or disabled host, or for the hosts in [planner.Diff.NeedCommand].
// If diff is not nil, it serves as the result of the first poll.
//
// The polls take PKI roles and certificates from a cache. The last poll of a wait reads all of them again,
// because the caller relies on its result.
//
// WaitForSync returns the last diff and the hosts that are still out of sync. The hints in that
// diff include the full join command.
func WaitForSync(bao *openbao.Client, r Rollout, diff *planner.Diff, deadline time.Time, skipHosts []string) (_ *planner.Diff, outOfSync []string) {
	r.Options.NoSSH = true
	r.Options.AfterApply = true
	r.Options.NamedHosts = nil // otherwise a pending attestation would appear as another planned reset
	watch := pollWatch{since: time.Now()}
	isWaiting := watch.since.Before(deadline)
	affected := r.affectedAttestations()
	for {
		start := time.Now()
		mayBeStale := isWaiting && diff == nil && r.Cache != nil
		r.Cache = cmp.Or(r.Cache, new(snapshot.PlanCache))
		if diff == nil {
			_, diff = r.compare(bao, snapshot.PlanQuery{Hosts: r.OnlyHosts, SkipOtherRoles: true})
		}
		if !watch.hasNewPoll(diff.KeylimePoll, start) {
			unconfirmed := diff.DiscardOldPoll(affected)
			if isWaiting {
				addPollDrifts(diff, unconfirmed)
			}
		}
		outOfSync = lists.Subtract(diff.OutOfSyncHosts(), skipHosts...)
		// Poll less often if the comparison is slow, as it is for a large fleet.
		delay := min(max(2*time.Second, 2*time.Since(start)), time.Until(deadline))
		mayStillSync := lists.Subtract(outOfSync, slices.Concat(diff.Blocked, diff.NeedCommand)...)
		isOver := len(mayStillSync) == 0 || delay <= 0
		if bao.Err() != nil || (isOver && !mayBeStale) {
			break
		}
		if isOver {
			r.Cache = nil
		} else {
			r.Cache.ForgetHosts(changedHosts(diff)) // another operator may correct their roles
			if !sleep.For(bao.Context(), delay) {
				break
			}
		}
		diff = nil
	}
	r.addJoinHints(bao.Child(), diff.Drifts)
	return diff, outOfSync
}

// affectedAttestations returns the hosts whose attestation may have been interrupted by the work on r.Visited.
func (r Rollout) affectedAttestations() (names []string) {
	hasVisitedServer := slices.ContainsFunc(r.Visited, func(d *planner.HostDiff) bool {
		h := r.Fleet.Find(d.Host)
		return h.Runs("verifier") || h.Runs("registrar")
	})
	if hasVisitedServer {
		for _, h := range r.Fleet.Hosts {
			names = append(names, h.Name)
		}
		return names
	}
	for _, d := range r.Visited {
		names = append(names, d.Host)
	}
	return names
}

func addPollDrifts(diff *planner.Diff, hosts []string) {
	for _, host := range hosts {
		diff.Drifts = append(diff.Drifts, &planner.Drift{Host: host, Problem: "waiting: no poll of Keylime has started since this change", Waiting: true})
	}
	slices.SortStableFunc(diff.Drifts, func(a, b *planner.Drift) int { return strings.Compare(a.Host, b.Host) })
}

// A pollWatch finds a poll of Keylime that has started after a given time. It never compares that time with
// OpenBao's clock, which may differ.
type pollWatch struct {
	since time.Time

	lastRead time.Time // when the previous read of OpenBao began
	lastPoll time.Time // the time of the poll in that read, on OpenBao's clock
	isFound  bool
}

// hasNewPoll records the poll in a read that began at readAt, and reports whether any poll so far has started
// after w.since. poll may be nil.
func (w *pollWatch) hasNewPoll(poll *keylimestate.Poll, readAt time.Time) bool {
	if poll != nil {
		// A poll that the previous read lacks was reported after that read began.
		earliestStart := w.lastRead.Add(-time.Duration(poll.Took) * time.Second)
		if !poll.At.Equal(w.lastPoll) && !earliestStart.Before(w.since) {
			w.isFound = true
		}
		w.lastPoll = poll.At
	}
	w.lastRead = readAt
	return w.isFound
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
