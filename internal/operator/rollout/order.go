// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"fmt"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// applyHosts applies the changes of all hosts, in waves.
func (a *applier) applyHosts(bao *openbao.Client, pending []*planner.HostDiff) error {
	a.totalHosts = len(pending)
	var results []*Result
	for len(pending) > 0 {
		wave := a.nextWave(pending)
		for _, r := range a.applyConcurrently(bao, wave) {
			if !r.IsUpdated() {
				a.unchangedHosts = append(a.unchangedHosts, r.Host)
			}
			if (r.Err != nil || r.HeldBack) && a.isKeylimeServer(r.Host) {
				a.failedServer = r.Host
			}
			results = append(results, r)
		}
		pending = lists.Subtract(pending, wave...)
	}
	return CollectErrors(results)
}

// nextWave returns the hosts that wait for no other host. A host that gives up a name waits for the host
// that gains it. Keylime's servers go first, because a Keylime agent starts only if its registrar is
// listening.
func (a *applier) nextWave(pending []*planner.HostDiff) []*planner.HostDiff {
	isServer := func(d *planner.HostDiff) bool { return a.isKeylimeServer(d.Host) }
	hasPendingServer := slices.ContainsFunc(pending, isServer)
	wave := lists.Filter(pending, func(d *planner.HostDiff) bool {
		if hasPendingServer && !isServer(d) && hasKeylimeAgent(a.Fleet.Find(d.Host)) {
			return false
		}
		if a.waitsForTenant(d, pending) {
			return false
		}
		return !slices.ContainsFunc(d.Handovers, func(handover planner.Handover) bool {
			return slices.ContainsFunc(pending, func(other *planner.HostDiff) bool { return other.Host == handover.To })
		})
	})
	if len(wave) == 0 { // hosts swap names
		wave = pending
	}
	if servers := lists.Filter(wave, isServer); len(servers) > 0 {
		return servers
	}
	return wave
}

func hasKeylimeAgent(h *fleet.Host) bool { return h.Runs("agent") || h.PushAgent }

func (a *applier) isKeylimeServer(host string) bool {
	h := a.Fleet.Find(host)
	return h.Runs("registrar") || h.Runs("verifier")
}

// holdBack reports whether a host must stay as it is, because it serves a name that its new host does not.
func (a *applier) holdBack(d *planner.HostDiff, r *Result) bool {
	for _, handover := range d.Handovers {
		if slices.Contains(a.unchangedHosts, handover.To) {
			r.HeldBack = true
			r.Notes = append(r.Notes, fmt.Sprintf("not changed, because %s was not updated. It keeps serving %s until %s, unless it renews early",
				handover.To, handover.Name, termsafe.Time(handover.Until)))
		}
	}
	return r.HeldBack
}
