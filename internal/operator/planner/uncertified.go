// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// planUncertifiedTPM allows a host to log in without an EK certificate if the file marks its TPM as
// uncertified. Both the login role and the host record must allow such a login, so changing the
// role does not admit any other TPM.
//
// If the host has this permission but the file does not list it, planUncertifiedTPM only warns. The
// operator may have granted it with the bao CLI, and the host could not renew without it.
func (p *hostPlanner) planUncertifiedTPM() {
	if !p.hasRecordBeforeJoin() {
		return
	}
	const class = string(attest.ClassUncertified)
	path := p.observed.hostPath(p.host.Name)
	allowed := p.record.AllowUncertifiedEK && !hasNewTPM(p.host, p.record) // replacing the TPM clears the permission
	if !p.host.Uncertified {
		if allowed && len(p.record.TPMIDs) > 0 {
			p.warnf(`%s may log in without an EK certificate, but the fleet file does not say so. Add %s to its entry, or withdraw the permission: %s`,
				p.host.Name, fleet.UncertifiedTPMSetting(p.record.TPMIDs[0]), termsafe.Command("bao", "write", path, "allow_uncertified_ek=false"))
		}
		return
	}
	step := p.addStep(Grant, "admit the TPM without an EK certificate")
	roleAccepts := slices.Contains(p.observed.EKClasses, class)
	if !roleAccepts {
		step.announce(aboutRecords, "let the role %s accept TPMs without an EK certificate, only for hosts that are marked as uncertified", p.observed.Role)
		step.Requests = append(step.Requests, openbao.Write(p.observed.AuthPath+"/role/"+p.observed.Role, openbao.Fields{"ek_classes": lists.Union(p.observed.EKClasses, class)}))
	}
	if !allowed {
		step.Requests = append(step.Requests, openbao.Write(path, openbao.Fields{"allow_uncertified_ek": true}))
	}
	if step.HasWork() {
		step.announce(aboutRecords, "WARNING: admit this TPM without an EK certificate. Nothing proves that its key is in a TPM and cannot be copied")
	}
}

// switchesToUncertifiedTPM reports whether the host's TPM is being replaced by a TPM without an EK
// certificate. The host then has to join again, because its agent.toml needs an additional setting.
func switchesToUncertifiedTPM(h *fleet.Host, record openbao.Host) bool {
	return h.Uncertified && hasNewTPM(h, record)
}
