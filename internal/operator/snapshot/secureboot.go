// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"cmp"
	"slices"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/signedboot"
)

// LoadSecureBoot reads why the monitored Secure Boot check did not pass, for each host on which it
// did not. The host's record cannot tell a host with Secure Boot off from one without an event log,
// so this costs one request per such host. It skips verdicts that the token may not read.
func LoadSecureBoot(bao *openbao.Client, hosts []*Host) {
	summaries := openbao.ParallelMap(hosts, func(h *Host) (summary string) {
		if slices.Contains(h.WouldRefuse, string(bootpolicy.SecureBoot)) {
			bao.IfAllowed(func(bao *openbao.Client) { summary = summarizeSecureBoot(bao.BootVerdicts(h.Name), h.Roles) })
		}
		return summary
	})
	for i, h := range hosts {
		h.secureBoot = summaries[i]
	}
}

// SecureBootSummary explains in a few words why the host did not pass the monitored Secure Boot
// check. It says that Secure Boot is off only if [LoadSecureBoot] has found proof of that.
func (h *Host) SecureBootSummary() string { return cmp.Or(h.secureBoot, "Secure Boot state unknown") }

// summarizeSecureBoot returns the summary for the verdicts under the given login roles, or "" if
// they do not explain the result.
func summarizeSecureBoot(verdicts []*openbao.BootVerdict, roles []string) (summary string) {
	for _, v := range verdicts {
		switch {
		case !slices.Contains(roles, v.Role) || !slices.Contains(v.WouldRefuse, string(bootpolicy.SecureBoot)):
		case v.State.SecureBoot == eventlog.SecureBootOff:
			return "Secure Boot off"
		case v.State.SecureBootGap == signedboot.ErrValidationOff.Error():
			return "shim's validation off"
		case !v.State.Log:
			summary = "no event log"
		}
	}
	return summary
}
