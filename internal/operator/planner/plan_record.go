// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

// planTPMReplacement replaces the host's TPM if the file specifies a new one, which bans the previous TPM.
func (p *hostPlanner) planTPMReplacement() {
	if !hasNewTPM(p.host, p.record) {
		return
	}
	previous := "the previous TPM " + ShortTPMID(p.record.TPMIDs[0])
	step := p.addStep(Withdraw, "ban "+previous)
	if p.suspendsLogins() {
		otherRoles := lists.Subtract(p.record.Roles, p.observed.Role)
		step.Requests = []openbao.Change{openbao.Write(p.observed.hostPath(p.name), openbao.Fields{"roles": strings.Join(otherRoles, ",")})}
		step.announce(aboutAccess, "refuse the new TPM until its login_key and require_attestation, where set, are in effect")
	}
	step.Requests = append(step.Requests, openbao.Write(p.observed.hostPath(p.name)+"/replace", openbao.Fields{"tpm_ids": string(p.host.TPM)}))
	step.Effects = []string{previous + " is banned"}
	step.announce(aboutAccess, "%s", step.Sentence)
}

// suspendsLogins reports whether the host loses its login role until the phase Grant. The request that bans the
// previous TPM also admits the new TPM, which would gain all that the host has.
func (p *hostPlanner) suspendsLogins() bool { return hasNewTPM(p.host, p.record) && p.lacksCondition() }

// hasNewTPM reports whether the host is enrolled and the file assigns it a TPM that is not in its
// record.
func hasNewTPM(h *fleet.Host, record openbao.Host) bool {
	return h.TPM != "" && len(record.TPMIDs) > 0 && !slices.Contains(record.TPMIDs, h.TPM)
}

// hasRecordBeforeJoin reports whether OpenBao has a record of the host after the phase Grant. A listed TPM is not
// enrolled while omen cannot get its login key.
func (p *hostPlanner) hasRecordBeforeJoin() bool {
	switch {
	case !p.isNew:
		return true
	case p.forbidsSSH() && p.mustReadLoginKey():
		return false
	}
	return p.host.TPM != ""
}

// planHostRecord creates or updates the host's record. Without a TPM ID, the join creates the record.
func (p *hostPlanner) planHostRecord() {
	switch {
	case !p.isNew:
		p.planLoginRoles()
	case p.hasRecordBeforeJoin():
		p.addStep(Grant, "enrol the TPM", p.observed.Enrol(p.host.Name, p.host.TPM))
	case p.forbidsSSH() && !p.mustReadLoginKey():
		p.warnf("%s has no TPM ID yet and must join: %s", p.host.Name, joinHint(p.host.JoinArgs()))
	}
}

func (p *hostPlanner) planLoginRoles() {
	role := p.observed.Role
	if others := lists.Subtract(p.record.Roles, role); len(others) > 0 {
		p.warnAboutAccess("can also log in with the role %s, which stays unchanged", strings.Join(others, ", "))
	}
	lacksRole := p.suspendsLogins() || !slices.Contains(p.record.Roles, role)
	if lacksRole && !p.postponesGains() {
		request := openbao.Write(p.observed.hostPath(p.host.Name), openbao.Fields{"roles": lists.Union(p.record.Roles, role)})
		p.addAnnouncedStep(Grant, "allow logins with the role "+role, request)
	}
}
