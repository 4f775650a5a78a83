// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
)

// A PackageGuard keeps the omen-agent package from a host until Keylime's runtime policies allow it. It passes
// a note about each policy that it changes to onAdd.
type PackageGuard interface {
	Guard(h *fleet.Host, policies []planner.RuntimePolicy, onAdd func(note string))
}

func (a *applier) guardPackage(h *fleet.Host, d *planner.HostDiff, r *Result) {
	a.Policies.Guard(h, d.RuntimePolicies, func(note string) { r.Notes = append(r.Notes, note) })
}

// waitsForTenant reports whether a host's runtime policies may have to change, while the tenant's host, which
// may not have its certificate yet, is among the pending hosts. That host itself needs Keylime's servers.
func (a *applier) waitsForTenant(d *planner.HostDiff, pending []*planner.HostDiff) bool {
	if !d.Steps.Has(planner.GuardPackage) || a.isKeylimeServer(d.Host) {
		return false
	}
	isTenant := func(other *planner.HostDiff) bool { return a.Fleet.Find(other.Host).Runs("tenant") }
	return !isTenant(d) && slices.ContainsFunc(pending, isTenant)
}
