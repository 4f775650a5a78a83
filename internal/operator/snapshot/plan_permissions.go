// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/pkirole"
)

func (r *reader) fillPermissions(o *planner.Observed, selected selection) {
	clear(o.Roles)
	roles := selected.readRoles(r.bao, o.Mounts())
	for _, role := range roles {
		o.Roles[role.Path()] = role
	}
	_, ofSite := r.bao.SplitRoles(roles)
	o.IsSiteRole = map[string]bool{}
	for _, role := range ofSite {
		o.IsSiteRole[role.Path()] = true
	}
	o.Policies = selected.readPolicies(r.bao)
}

// fillEarlierRoles adds the roles that hosts can still use in earlier CA mounts. The policies for operators
// cover only the current mounts, so the plan warns about an unreadable role instead of failing.
func (r *reader) fillEarlierRoles(o *planner.Observed) {
	var paths []string
	for _, entry := range r.file.Hosts {
		paths = append(paths, o.EarlierRolePaths(entry)...)
	}
	roles := openbao.ParallelMap(paths, func(path string) Section[*pkirole.Role] {
		mount, name, _ := strings.Cut(path, "/roles/")
		return readSection(r.bao, func(bao *openbao.Client) *pkirole.Role { return bao.Role(mount, name) })
	})
	for i, role := range roles {
		o.EarlierRoles[paths[i]] = role.requireIfAllowed(r.bao)
		o.UnreadableRoles[paths[i]] = role.Err
	}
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
