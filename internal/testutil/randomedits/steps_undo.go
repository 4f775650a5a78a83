// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"encoding/json"
	"slices"
)

// keylimeServers is a host that exists only in fleet.toml, because attest needs Keylime's servers.
const keylimeServers = "servers"

// undoFailedEdit asks for attestation of a host that has no Keylime agent, and then applies the earlier file
// without --prune, as an operator would.
func (r *run) undoFailedEdit() {
	h, original := r.hosts[0], r.file
	r.must(r.Operator, "omen init --yes --keylime")
	withServers := original
	withServers.hasKeylimeServers = true
	r.writeFile(withServers)
	r.must(r.Operator, applyLine+" "+h.Name) // the host takes the new join document
	before := r.readConditions(h)

	failing := withServers
	failing.requiresAttestation = true
	h.isFaulty = true
	r.wantOutput(r.apply(failing), "Failed on "+h.Name)
	r.writeFile(withServers)
	r.wantSuccess(r.execute(&command{line: "omen apply --yes"}))
	r.checkNoNewCondition(h, before)

	r.writeFile(original)
	r.must(r.Operator, "omen remove --yes "+keylimeServers)
	r.converge(original)
}

// readConditions returns what OpenBao demands of a host, by the name of the field in the host's records.
func (r *run) readConditions(h *host) map[string]string {
	var record struct{ Data map[string]json.RawMessage }
	r.decode(r.must(r.Operator, "bao read -format=json auth/tpm/host/"+h.Name), &record)
	var keylime struct {
		Data struct{ Hosts []map[string]json.RawMessage }
	}
	r.decode(r.must(r.Operator, "bao read -format=json auth/tpm/keylime"), &keylime)
	for _, entry := range keylime.Data.Hosts {
		if string(entry["name"]) == `"`+h.Name+`"` {
			record.Data["settings"] = entry["settings"]
			record.Data["requirement"] = entry["requirement"]
		}
	}
	conditions := map[string]string{}
	for field, value := range record.Data {
		if !slices.Contains([]string{"last_seen", "report"}, field) { // the host's logins change these fields
			conditions[field] = string(value)
		}
	}
	return conditions
}

// checkNoNewCondition accepts a condition that the host lacked before only if omen status reports the host.
func (r *run) checkNoNewCondition(h *host, before map[string]string) {
	if r.readStatus().problems(h) != nil {
		return
	}
	for field, value := range r.readConditions(h) {
		if value != before[field] {
			r.t.Errorf("FALSE CLAIM [undone]: omen status calls %s healthy, but its %s has changed from %q to %q", h.Name, field, before[field], value)
		}
	}
}
