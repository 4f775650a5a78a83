// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/keylimestate"
)

func (r *reader) fillPermissions(o *planner.Observed, selected selection) {
	clear(o.Roles)
	for _, role := range selected.readRoles(r.bao, o.Mounts()) {
		o.Roles[role.Path()] = role
	}
	o.Policies = selected.readPolicies(r.bao)
}

// fillKeylime adds the Keylime records if the file uses Keylime. If no host sets the "attest" key, the
// records are needed only for a warning, so planning continues even if the token may not read them.
func (r *reader) fillKeylime(o *planner.Observed) {
	if !slices.ContainsFunc(r.file.Hosts, (*fleet.Host).UsesKeylime) {
		return
	}
	stored := readSection(r.bao, (*openbao.Client).Keylime)
	if slices.ContainsFunc(r.file.Hosts, func(h *fleet.Host) bool { return h.Attest != fleet.Unset }) {
		r.bao.Fail(stored.Err)
	}
	o.Keylime = keylimestatus.NewAttestations(stored.requireIfAllowed(r.bao))
	o.KeylimeUnsupported = stored.Value == nil && stored.Err == nil
	if slices.ContainsFunc(r.file.Hosts, func(h *fleet.Host) bool { return h.RequireAttestation == fleet.On }) {
		o.UnattestedPolicy = r.bao.PolicyText(keylimestate.UnattestedPolicy)
		o.Accessor = r.bao.Accessor
	}
}
