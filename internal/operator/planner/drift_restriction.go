// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"strings"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/shared/program"
)

// The values of the last argument of [keylimestatus.Attestations.ForHost].
const (
	hasKeylimeAgent     = true
	mayLackKeylimeAgent = false
)

// staysRestricted reports whether OpenBao restricts the host, and the plan does not lift that.
func (p *hostPlanner) staysRestricted() bool {
	return p.observed.Keylime.Requirement(p.name).IsRestricted() && !p.endsRequirement()
}

// addRestrictionDrift records a restriction, with the hint for its cause.
func (dc *driftCollector) addRestrictionDrift(a *keylimestatus.Attestation) {
	problem := "restricted: " + a.Restriction
	if a.Detail != "" {
		problem += "; " + a.Detail
	}
	drift := dc.addProblem(strings.TrimSpace(a.Hint+"\n"+a.Command), "%s", problem)
	drift.Persists = true
	drift.Condition.Code = condition.Unattested
}

// isWithheld reports whether a restriction keeps the host from renewing a certificate.
func (dc *driftCollector) isWithheld(certificate string) bool {
	if certificate == program.PushAgentName { // it has only a root, which needs no login
		return false
	}
	return dc.isRestricted && !condition.RenewsWhileRestricted(certificate)
}
