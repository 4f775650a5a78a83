// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/planner"
)

// noteMissingLoginKeys lists the hosts on which the user keylime could get more than a Keylime agent's
// certificate. That user can use the TPM, and so can log in as the host.
func (a *auditor) noteMissingLoginKeys() {
	runsKeylime := map[string]bool{}
	hasOtherCertificate := map[string]bool{}
	for _, r := range a.roles {
		if !a.isHostRole[r] {
			continue
		}
		if slices.Contains([]string{"agent", "verifier", "registrar"}, r.Program()) {
			runsKeylime[r.Host()] = true
		}
		if r.Program() != "agent" {
			hasOtherCertificate[r.Host()] = true
		}
	}
	var exposed []string
	for _, h := range a.hosts {
		switch {
		case h.LoginKey.RequiredKey() != "":
		case !runsKeylime[h.Name] && !h.LastReport().HasPushAgent():
		case hasOtherCertificate[h.Name], len(planner.SecretsInPolicy(a.policies[attest.HostPolicy(h.Name)], h.Name)) > 0:
			exposed = append(exposed, h.Name)
		}
	}
	if len(exposed) > 0 {
		a.result.Notes = append(a.result.Notes, "Keylime's services can use the TPM to get their host's secrets and other certificates. To stop that, set login_key = true for "+strings.Join(exposed, ", "))
	}
}
