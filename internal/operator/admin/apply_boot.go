// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"fmt"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/signedboot"
)

// lastBootToPlanWith reads a host's boot verdict if the plan depends on it, and otherwise returns nil.
func lastBootToPlanWith(bao *openbao.Client, o *fleet.Observed, h *fleet.Host) *openbao.BootVerdict {
	record, enrolled := o.Hosts[h.Name]
	if !enrolled {
		record, enrolled = o.Hosts[h.PreviousName]
	}
	if !enrolled || !h.Boot.Refuses() || h.Boot == fleet.BootSigned && record.SignedBoot.IsEnforced() {
		return nil
	}
	return bao.BootVerdict(record.Name, o.Role)
}

// activateBoot puts the boot policy into effect on a host that omen has just reached. If a boot does
// not suit boot = "signed", the host still succeeds, and the final comparison reports the reason.
func (a *applier) activateBoot(bao *openbao.Client, h *fleet.Host, d *fleet.HostDiff, r *Result) error {
	record := a.observed.Hosts[cmp.Or(d.PreviousName, h.Name)]
	if d.TPM != "" {
		record.PCRDigests = nil // replacing the TPM has cleared them
	}
	lastBoot := bao.BootVerdict(h.Name, a.observed.Role)
	if h.Boot == fleet.BootSigned {
		if d.New && h.TPM == "" { // the join has only just created the record
			if _, err := applyAll(bao, fleet.PlanBoot(bao.HostPath(h.Name), h, record, nil).Changes...); err != nil {
				return err
			}
		}
		record.SignedBoot = &signedboot.Status{Settings: h.BootSettings}
		if lastBoot == nil || lastBoot.Signed == nil {
			_ = a.Runner.Report(bao.Context(), h) // the verdict shows whether the host has logged in
			lastBoot = bao.BootVerdict(h.Name, a.observed.Role)
		}
	}
	plan := fleet.PlanBoot(bao.HostPath(h.Name), h, record, lastBoot)
	if h.Boot == fleet.BootEnforce && plan.Obstacle != "" && !plan.NeedsLogin {
		return fmt.Errorf("%s has joined, but its boot state cannot be enforced: %s", h.Name, plan.Obstacle)
	}
	if _, err := applyAll(bao, plan.Changes...); err != nil {
		return err
	}
	r.Boot = plan.Details
	return nil
}
