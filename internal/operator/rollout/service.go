// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/util/errhint"
)

// checkSuccessors returns an error if the service of a successor has failed. omen-agent makes that check
// itself only if it is current, and has to delete the predecessor.
func checkSuccessors(d *planner.HostDiff, served []remote.InstalledCertificate) error {
	for _, c := range served {
		if c.Observed.HasFailed() && slices.Contains(d.Successors, c.Certificate) {
			return errhint.Errorf(c.Hint, "%s cannot take over its names, because its service has failed: %s",
				c.Certificate, cmp.Or(c.UnverifiedReason, `see "omen-agent status" on the host`))
		}
	}
	return nil
}

// keepsOldCertificate reports whether the host has kept a pruned certificate, which then needs its PKI role.
func keepsOldCertificate(served []remote.InstalledCertificate) bool {
	return slices.ContainsFunc(served, func(c remote.InstalledCertificate) bool { return c.KeptReason != "" })
}

// repairServices renews the certificates whose services have failed since the host's last report, which the
// plan could not know. It returns the state of the certificates afterwards.
func (a *applier) repairServices(ctx context.Context, h *fleet.Host, d *planner.HostDiff, r *Result, served []remote.InstalledCertificate) ([]remote.InstalledCertificate, error) {
	repair := *d
	repair.Renewals = nil
	for _, c := range served {
		switch {
		case !c.Observed.HasFailed(), !h.Runs(c.Certificate):
		case slices.Contains(d.Renewals, c.Certificate), slices.Contains(d.Successors, c.Certificate): // the join has just tried
		default:
			repair.Renewals = append(repair.Renewals, c.Certificate)
		}
	}
	if len(repair.Renewals) == 0 {
		return served, nil
	}
	repaired, err := a.joinAgain(ctx, h, &repair, r)
	if err != nil {
		return served, errhint.Errorf(errhint.Of(err), "the plan is applied, but a second step to repair %s has failed: %w", strings.Join(repair.Renewals, ", "), err)
	}
	for _, c := range repaired {
		if slices.Contains(repair.Renewals, c.Certificate) {
			r.Notes = append(r.Notes, describeRepair(c))
		}
	}
	return repaired, nil
}

// describeRepair describes a renewal for a failed service, given the certificate's state afterwards.
func describeRepair(c remote.InstalledCertificate) string {
	switch {
	case c.Observed == observed.InUse, c.Observed == observed.Installed:
		return "renewed " + c.Certificate + " to repair a failed service"
	case c.Observed.HasFailed():
		return "renewed " + c.Certificate + ", but its service still fails"
	}
	return "renewed " + c.Certificate + ", because its service had failed"
}
