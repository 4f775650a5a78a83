// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/planner"
)

// noteMissingLoginKeys lists the hosts whose Keylime agent could get more than its own certificate. That
// agent can use the TPM, and so can log in as its host.
func (a *auditor) noteMissingLoginKeys() {
	hasPullAgent := map[string]bool{}
	hasOtherCertificate := map[string]bool{}
	for _, r := range a.roles {
		if r.Program() == "agent" {
			hasPullAgent[r.Host()] = true
		} else {
			hasOtherCertificate[r.Host()] = true
		}
	}
	var exposed []string
	for _, h := range a.hosts {
		switch {
		case h.LoginKey.RequiredKey() != "":
		case !hasPullAgent[h.Name] && !h.LastReport().HasPushAgent():
		case hasOtherCertificate[h.Name], len(planner.SecretsInPolicy(a.policies[attest.HostPolicy(h.Name)], h.Name)) > 0:
			exposed = append(exposed, h.Name)
		}
	}
	if len(exposed) > 0 {
		a.result.Notes = append(a.result.Notes, "the Keylime agent can use the TPM to get its host's secrets and other certificates. To stop that, set login_key = true for "+strings.Join(exposed, ", "))
	}
}
