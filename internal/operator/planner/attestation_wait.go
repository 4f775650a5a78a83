// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// recordNeedForCommand adds the host to [Diff.NeedCommand] if waiting cannot get it attested. step writes the
// host's Keylime settings.
func (p *hostPlanner) recordNeedForCommand(step *Step, stored keylimestate.Record) {
	if !p.observed.Keylime.Poll.IsCurrent() {
		return
	}
	if step.HasWork() || awaitsReset(stored) {
		p.diff.NeedCommand = append(p.diff.NeedCommand, p.host.Name)
	} else if awaitsRepair(stored) {
		p.diff.NeedCommand = append(p.diff.NeedCommand, p.host.Name)
		p.diff.mayBeRepaired = append(p.diff.mayBeRepaired, p.host.Name)
	}
}

// awaitsReset reports whether only "omen enable" or "omen apply HOST" can get a host attested.
func awaitsReset(stored keylimestate.Record) bool {
	cause := stored.Status.Cause
	switch {
	case stored.Settings.Reset:
		return false
	case stored.ProvenViolation() != nil, cause == keylimestate.CauseNewAK:
		return true
	case cause == keylimestate.CausePowerLoss, cause == keylimestate.CauseUnsafeClock: // the controller recovers the host
		return false
	}
	return stored.HasFailed()
}

// awaitsRepair reports whether the operator must change something in Keylime or on the host.
func awaitsRepair(stored keylimestate.Record) bool {
	lastingCauses := []keylimestate.Cause{
		keylimestate.CauseNoPolicy, keylimestate.CauseEKMismatch, keylimestate.CauseManualPolicies, keylimestate.CauseOldVerifier,
	}
	status := stored.Status
	switch {
	case slices.Contains(lastingCauses, status.Cause), status.State == keylimestate.Duplicate:
		return true
	case stored.NeedsAdd(): // the other findings are about the previous settings
		return false
	default:
		return status.IMA == keylimestate.IMANoPrograms || stored.MayEvadePolicy()
	}
}

// DiscardOldPoll removes what a poll cannot prove if it has started before a change: that one of changedHosts
// is attested, and that a host still needs a repair. It returns the hosts that no longer count as attested.
func (diff *Diff) DiscardOldPoll(changedHosts []string) (unconfirmed []string) {
	diff.NeedCommand = lists.Subtract(diff.NeedCommand, lists.Subtract(diff.mayBeRepaired, diff.certainlyNeedCommand...)...)
	for _, a := range diff.Attested {
		if slices.Contains(changedHosts, a.Host) {
			unconfirmed = append(unconfirmed, a.Host)
		}
	}
	diff.Attested = slices.DeleteFunc(diff.Attested, func(a AttestedHost) bool { return slices.Contains(unconfirmed, a.Host) })
	return unconfirmed
}
