// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// AttestsPrograms reports whether any host has attest_programs.
func (f *Fleet) AttestsPrograms() bool {
	return slices.ContainsFunc(f.Hosts, func(h *Host) bool { return h.AttestPrograms })
}

// checkAttestPrograms validates attest_programs, and clears an inherited value that does not apply to the host.
// table is the host's own table.
func (p *parser) checkAttestPrograms(h *Host, table map[string]value) {
	if keylimestate.IsHostPolicy(h.Policy) {
		p.Add(h.LineOf("attest"), "give your policy another name. For a policy of the host's own, set attest_programs = true",
			"attest of %s names a host's own policy, which omen-agent replaces and deletes", h.Name)
	}
	if !h.AttestPrograms {
		return
	}
	_, isOwn := table["attest_programs"]
	switch {
	case h.Attest != On:
		if isOwn {
			p.Add(h.LineOf("attest_programs"), "set attest for the host, or remove attest_programs", "%s has attest_programs but not attest", h.Name)
		}
		h.AttestPrograms = false
	case h.PushAgent:
		p.Add(h.LineOf("attest_programs"), "remove attest_programs, or use pull mode",
			"%s cannot have attest_programs, because Omen cannot read a push agent's IMA log before it assigns a policy", h.Name)
	}
}
