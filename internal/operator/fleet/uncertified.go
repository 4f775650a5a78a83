// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// UncertifiedLine returns the line of a fleet file that admits a TPM without an EK certificate.
func UncertifiedLine(id attest.TPMID) string {
	return fmt.Sprintf("tpm = %q", attest.UncertifiedPrefix+string(id))
}

// planUncertified lets a host log in without an EK certificate, if the file says so. Both the role and
// the host's record must allow that, so the role's change admits no other TPM.
//
// It never withdraws the permission, but notes it: the operator may have granted it with bao, and
// the host could not renew without it.
func (c *comparison) planUncertified(d *Difference, h *Host, record openbao.Host) {
	const class = string(attest.ClassUncertified)
	path := c.observed.hostPath(h.Name)
	allowed := record.AllowUncertifiedEK && !hasNewTPM(h, record) // replacing the TPM clears the permission
	if !h.Uncertified {
		if allowed && len(record.TPMIDs) > 0 {
			c.warnf("%s may log in without an EK certificate, but the file does not say so: write %s, or withdraw that with %s",
				h.Name, UncertifiedLine(record.TPMIDs[0]), termsafe.Command("bao", "write", path, "allow_uncertified_ek=false"))
		}
		return
	}
	roleAccepts := slices.Contains(c.observed.EKClasses, class)
	if !roleAccepts {
		d.addDetail("role %s accepts TPMs without an EK certificate, only for hosts that are marked so", c.observed.Role)
		d.addChange(openbao.Write(c.observed.AuthPath+"/role/"+c.observed.Role, openbao.Fields{"ek_classes": Union(c.observed.EKClasses, class)}))
	}
	if !allowed {
		d.addChange(openbao.Write(path, openbao.Fields{"allow_uncertified_ek": true}))
	}
	if !roleAccepts || !allowed {
		d.addDetail("WARNING: is admitted without an EK certificate, so nothing proves that its key is in a TPM and cannot be copied")
	}
}

// getsUncertifiedTPM reports whether a host gets a new TPM without an EK certificate. The host has
// to join again, because its agent.toml needs a setting for that.
func getsUncertifiedTPM(h *Host, record openbao.Host) bool {
	return h.Uncertified && hasNewTPM(h, record)
}
