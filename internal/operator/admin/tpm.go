// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// ReplaceTPM plans to assign a new TPM to a host. The tpm argument is a TPM ID, or the code of a
// machine that is pending approval. The host keeps its names, roles and state.
func ReplaceTPM(bao *openbao.Client, name, tpm string) *plan.Plan {
	p, banned := ReplaceLostTPM(bao, name, tpm)
	var notes []string
	for _, old := range banned {
		notes = append(notes, fmt.Sprintf("the previous TPM, %s, will be banned. To lift the ban later: %s", old, termsafe.Command("omen", "unban", string(old))))
	}
	p.Notes = append(notes, p.Notes...)
	return p
}

// ReplaceLostTPM is like [ReplaceTPM], but returns the TPMs that the plan bans instead of notes about them.
func ReplaceLostTPM(bao *openbao.Client, name, tpm string) (p *plan.Plan, banned []attest.TPMID) {
	p = &plan.Plan{Bao: bao, Lock: bao.FleetLock()}
	h := snapshot.RequireHost(bao, name)
	id := findTPM(bao, tpm)
	if slices.Index(h.TPMIDs, id) == 0 {
		return p, nil
	}
	p.Add("replace the TPM of "+name+" with "+string(id), openbao.Write(bao.HostPath(name)+"/replace", openbao.Fields{"tpm_ids": string(id)}))
	if h.LoginKey.OperatorKey() != "" {
		p.Notef("%s keeps its login key. If its disk is new too, record a new key afterwards: %s", name, termsafe.Command("omen", "apply", name))
	}
	if len(h.PCRDigests) > 0 {
		p.Notef(`the accepted boot states of %s will be cleared. To enforce the new one, keep boot = "enforce" in fleet.toml and run "omen apply" after the host's next login`, name)
	}
	return p, lists.Subtract(h.TPMIDs, id)
}

// findTPM parses idOrCode as a TPM ID, or else looks up the TPM ID of the pending machine with that
// code.
func findTPM(bao *openbao.Client, idOrCode string) attest.TPMID {
	if id := fleet.ParseTPM(strings.TrimSpace(idOrCode)); id != "" {
		return id
	}
	code, err := attest.ParseCode(idOrCode)
	if err != nil {
		bao.Failf(`run "omen-agent identity" on the new machine to see its TPM ID`, "%q is neither a TPM ID nor a code", idOrCode)
	}
	pending := bao.Pending(code)
	if len(pending) != 1 {
		bao.Failf(`use the full TPM ID. To see it, run "omen-agent identity" on the new machine`, "%d machines with the code %s are waiting", len(pending), code)
		return ""
	}
	return pending[0].ID
}

// ReleaseBans plans to lift TPM bans. If name is the name of a ban, it lifts that ban. If name is a
// host name, it lifts the bans of all TPMs that the host used to have.
func ReleaseBans(bao *openbao.Client, name string) *plan.Plan {
	p := &plan.Plan{Bao: bao}
	for _, b := range bao.Bans() {
		if b.Host != "" {
			b.Reason = "host " + b.Host + ", " + b.Reason
		}
		if b.Host == name || b.Name == name {
			p.Add("lift the ban on "+b.Name+" ("+b.Reason+")", openbao.Delete(bao.AuthPath+"/tombstone/"+b.Name))
		}
	}
	if len(p.Steps) == 0 {
		bao.Failf(`run "omen unban" to list the banned TPMs`, "%s is neither a banned TPM nor a host that had one", strings.TrimSpace(name))
	}
	return p
}
