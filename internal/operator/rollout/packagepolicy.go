// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
)

// A PackageGuard keeps the omen-agent package from a host until Keylime's runtime policies allow it. It passes
// a note about each policy that it changes to onAdd.
type PackageGuard interface {
	Guard(h *fleet.Host, policies []planner.RuntimePolicy, onAdd func(note string))
	AllowSaved(ctx context.Context, policy planner.RuntimePolicy, saved planner.SavedChecksums, onAdd func(note string)) error
}

func (a *applier) guardPackage(h *fleet.Host, d *planner.HostDiff, r *Result) {
	a.Policies.Guard(h, d.RuntimePolicies, func(note string) { r.Notes = append(r.Notes, note) })
}

func (a *applier) allowChecksums(ctx context.Context, h *fleet.Host, d *planner.HostDiff, r *Result) error {
	for _, step := range d.Steps {
		for _, saved := range step.Checksums {
			if err := a.Policies.AllowSaved(ctx, planner.AdditionsOf(h), saved, func(note string) { r.Notes = append(r.Notes, note) }); err != nil {
				return err
			}
		}
	}
	return nil
}

// waitsForTenant reports whether a host's runtime policies may have to change, while the tenant's host, which
// may not have its certificate yet, is among the pending hosts. That host itself needs Keylime's servers.
func (a *applier) waitsForTenant(d *planner.HostDiff, pending []*planner.HostDiff) bool {
	needsTenant := d.Steps.Has(planner.GuardPackage) || d.Steps.Has(planner.AllowChecksums)
	if !needsTenant || a.isKeylimeServer(d.Host) {
		return false
	}
	isTenant := func(other *planner.HostDiff) bool { return a.Fleet.Find(other.Host).Runs("tenant") }
	return !isTenant(d) && slices.ContainsFunc(pending, isTenant)
}
