// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/termsafe"
)

// compareBoot plans the boot policy for the record as it will be after a replacement of the TPM.
func (p *hostPlanner) compareBoot() *BootPlan {
	h, record := p.host, p.record
	lastBoot := p.observed.LastBoots[h.Name]
	name := p.name
	if p.isNewMachine() {
		lastBoot = nil
		record.PCRDigests = nil
		name = h.Name
	}
	boot := PlanBoot(p.observed.hostPath(name), h, record, lastBoot)
	isUnchecked := record.HasLoggedIn() && record.Boot == ""
	if h.Boot == fleet.BootEnforce && boot.NeedsLogin && isUnchecked {
		role := p.observed.Role
		boot.block("the role "+role+" has no boot check", fmt.Sprintf(`run "%s", wait for the host's next login, then apply the file again`,
			termsafe.Command("bao", "write", p.observed.AuthPath+"/role/"+role, "secure_boot=monitor")))
	}
	return boot
}

// isNewMachine reports whether the plan creates the host's record, or replaces its TPM.
func (p *hostPlanner) isNewMachine() bool { return p.isNew || hasNewTPM(p.host, p.record) }

// addBootSteps adds the steps of a boot plan, and reports a policy that will not be in effect.
func (p *hostPlanner) addBootSteps(v visit, boot *BootPlan) {
	p.addBootRequests(boot)
	if boot.Obstacle != "" {
		p.handleBootObstacle(v, boot)
	}
	if len(p.record.BootExemptions) > 0 {
		problem := "the host fails " + strings.Join(p.record.BootExemptions, ", ") + ", but is exempt from refusal"
		p.diff.Drifts = append(p.diff.Drifts, &Drift{Host: p.host.Name, Problem: problem, Hint: `for details, run "omen status"`})
	}
}

// handleBootObstacle enforces the policy after a login that the plan causes. Otherwise it reports the obstacle.
func (p *hostPlanner) handleBootObstacle(v visit, boot *BootPlan) {
	h := p.host
	if boot.NeedsLogin && v.connects && h.Boot == fleet.BootSigned {
		step := p.addAction(Deliver, "enforce the boot policy", ActivateBoot)
		step.announce(aboutRecords, "log in now, and refuse later logins if a signer or a kernel option changes")
		return
	}
	if boot.NeedsLogin && v.joins {
		p.addAction(Deliver, "enforce the boot policy", ActivateBoot)
		return
	}
	if p.isNew {
		return
	}
	if !p.record.HasLoggedIn() {
		p.diff.UnenforcedBoots = append(p.diff.UnenforcedBoots, h.Name)
		p.warnf(`the boot state of %s is not enforced yet. Apply the file again after its first login`, h.Name)
		return
	}
	problem := fmt.Sprintf("boot = %q is not enforced: %s", h.Boot, boot.Obstacle)
	p.diff.Drifts = append(p.diff.Drifts, &Drift{Host: h.Name, Problem: problem, Hint: boot.Hint, Differs: true})
}

func (p *hostPlanner) addBootRequests(boot *BootPlan) {
	if !p.hasRecordBeforeJoin() {
		return // ActivateBoot sends them, once the join has created the record
	}
	step := p.addStep(Withdraw, "store the boot settings", boot.Changes...)
	for _, detail := range boot.Details {
		step.announce(aboutRecords, "%s", detail)
	}
	switch {
	case p.isNewMachine(): // the settings are for the new TPM only
		step.Phase = Grant
	case boot.Obstacle == "":
		step.Effects = []string{"the boot policy from the file"}
	}
}

// warnAboutUnpinnedKernels names the hosts on which boot = "enforce" accepts any kernel.
func (c *comparison) warnAboutUnpinnedKernels() {
	var hosts []string
	for _, h := range c.fleet.Hosts {
		b := c.observed.LastBoots[h.Name]
		canBePinned := b != nil && b.Accepted && b.State.Unmeasured() == ""
		if h.Boot != fleet.BootEnforce || !canBePinned {
			continue
		}
		if b.State.KernelUnmeasured || !b.State.Log {
			hosts = append(hosts, h.Name)
		}
	}
	if len(hosts) > 0 {
		c.warnf(`boot = "enforce" may not cover the kernel of %s, because no event log shows a kernel in the pinned PCRs. With GRUB, that usually needs Secure Boot`, strings.Join(hosts, ", "))
	}
}
