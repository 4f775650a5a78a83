// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"fmt"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/signedboot"
)

// activateBoot puts the boot policy into effect on a host that omen has just reached. If a boot does
// not suit boot = "signed", the host still succeeds, and the final comparison reports the reason.
func (a *applier) activateBoot(bao *openbao.Client, h *fleet.Host, d *planner.HostDiff, r *Result) error {
	record := a.observed.Hosts[cmp.Or(d.PreviousName, h.Name)]
	if d.TPM != "" {
		record.PCRDigests = nil // replacing the TPM has cleared them
	}
	lastBoot := bao.BootVerdict(h.Name, a.observed.Role)
	if h.Boot == fleet.BootSigned {
		if d.New && h.TPM == "" { // the join has only just created the record
			if _, err := plan.ApplyAll(bao, planner.PlanBoot(bao.HostPath(h.Name), h, record, nil).Changes...); err != nil {
				return err
			}
		}
		record.SignedBoot = &signedboot.Status{Settings: h.BootSettings}
		if lastBoot == nil || lastBoot.Signed == nil {
			_ = a.Runner.Report(bao.Context(), h) // the verdict shows whether the host has logged in
			lastBoot = bao.BootVerdict(h.Name, a.observed.Role)
		}
	}
	boot := planner.PlanBoot(bao.HostPath(h.Name), h, record, lastBoot)
	if h.Boot == fleet.BootEnforce && boot.Obstacle != "" && !boot.NeedsLogin {
		return fmt.Errorf("%s has joined, but its boot state cannot be enforced: %s", h.Name, boot.Obstacle)
	}
	if _, err := plan.ApplyAll(bao, boot.Changes...); err != nil {
		return err
	}
	r.Boot = boot.Details
	return nil
}
