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
func (c *comparison) planUncertifiedTPM(d *HostDiff, h *fleet.Host, record openbao.Host) {
	const class = string(attest.ClassUncertified)
	path := c.observed.hostPath(h.Name)
	allowed := record.AllowUncertifiedEK && !hasNewTPM(h, record) // replacing the TPM clears the permission
	if !h.Uncertified {
		if allowed && len(record.TPMIDs) > 0 {
			c.warnf(`%s may log in without an EK certificate, but the fleet file does not say so. Add %s to its entry, or withdraw the permission: %s`,
				h.Name, fleet.UncertifiedTPMSetting(record.TPMIDs[0]), termsafe.Command("bao", "write", path, "allow_uncertified_ek=false"))
		}
		return
	}
	roleAccepts := slices.Contains(c.observed.EKClasses, class)
	if !roleAccepts {
		d.addDetail("let the role %s accept TPMs without an EK certificate, only for hosts that are marked as uncertified", c.observed.Role)
		d.addChange(openbao.Write(c.observed.AuthPath+"/role/"+c.observed.Role, openbao.Fields{"ek_classes": lists.Union(c.observed.EKClasses, class)}))
	}
	if !allowed {
		d.addChange(openbao.Write(path, openbao.Fields{"allow_uncertified_ek": true}))
	}
	if !roleAccepts || !allowed {
		d.addDetail("WARNING: admit this TPM without an EK certificate. Nothing proves that its key is in a TPM and cannot be copied")
	}
}

// switchesToUncertifiedTPM reports whether the host's TPM is being replaced by a TPM without an EK
// certificate. The host then has to join again, because its agent.toml needs an additional setting.
func switchesToUncertifiedTPM(h *fleet.Host, record openbao.Host) bool {
	return h.Uncertified && hasNewTPM(h, record)
}
