// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
	"regexp"
	"slices"
)

// withExtras returns a copy of the file with the names and secrets that withdrawFromWaitingHost removes.
func (f file) withExtras() file {
	f.extraNames = []string{"x", "y"}
	f.secrets = []string{"backup", "wifi"}
	return f
}

func (r *run) storeSecrets() {
	r.must(r.Operator, "bao secrets enable -path=kv kv-v2")
	for _, secret := range (file{}).withExtras().secrets {
		for _, path := range secretPaths(r.hosts[0], secret) {
			// A new engine rejects requests at first.
			r.must(r.Operator, "timeout 60 sh -c 'until bao kv put kv/"+path+" key=value; do :; done'")
		}
	}
}

// broadenRole edits a PKI role of the first host by hand.
func (r *run) broadenRole(setting string) {
	r.t.Logf("set %s by hand", setting)
	r.must(r.Operator, fmt.Sprintf("bao patch pki_int/roles/%s.%s %s=true", r.hosts[0].Name, shop, setting))
}

// withdrawFromWaitingHost takes every kind of permission from a host that Omen does not update. The TPM
// goes last, because the observer needs its login for the other kinds.
func (r *run) withdrawFromWaitingHost() {
	h, original := r.hosts[0], r.file
	if original.secrets == nil {
		r.converge(original.withExtras())
	}
	h.isFaulty = true

	narrow := r.nextFile()
	narrow.extraNames = []string{"y"}
	narrow.secrets = []string{"backup"}
	narrow.ttl = "1h"
	r.broadenRole("allow_any_name")
	r.wantWithdrawn(r.applyHeldBack(narrow, "x"), lostNames, lostSecret, lostLifetime, lostRoleSetting)

	cutOff := narrow
	cutOff.isUnreachable[0] = true
	r.broadenRole("allow_subdomains")
	r.wantWithdrawn(r.apply(cutOff), lostRoleSetting)

	narrow.extraNames = nil
	r.wantWithdrawn(r.applyHeldBack(r.withMistypedTPM(narrow), "y"), lostTPM)

	r.restoreTPM("omen unban " + r.readTPMID(h))
	if original.secrets == nil {
		r.converge(original)
	}
}

// applyHeldBack moves a name from the first host to a new host that is unreachable.
func (r *run) applyHeldBack(f file, label string) *command {
	f.newHostLabel = label
	c := r.apply(f)
	r.wantOutput(c, "because "+newHost+" was not updated")
	return c
}

// mistypeTPM bans the TPM of a working host, and follows the hint that undoes the ban.
func (r *run) mistypeTPM() {
	h := r.hosts[0]
	h.isFaulty = true
	c := r.apply(r.withMistypedTPM(r.file), h.Name) // without its name, a change of tpm would not contact the host
	r.wantWithdrawn(c, lostTPM)
	r.wantOutput(c, "omen unban sha256-", "omen apply "+h.Name)
	r.restoreTPM(regexp.MustCompile(`omen unban sha256-\w+`).FindString(c.output))
}

// withMistypedTPM uses a new ID each time, because correcting an ID bans it.
func (r *run) withMistypedTPM(f file) file {
	h := r.hosts[0]
	h.mistypedTPM = fmt.Sprintf("sha256-%016x%048d", r.random.Uint64(), 0)
	h.mayBeRefused = true
	f.tpm = h.mistypedTPM
	return f
}

// restoreTPM lifts the ban, and returns to the applied file with the correct key tpm. Later files omit
// that key again.
func (r *run) restoreTPM(unban string) {
	h, f := r.hosts[0], r.file
	f.tpm = r.readTPMID(h)
	h.Shell("timeout 60 omen-agent secrets") // the banned host deletes its secrets, as at its next check-in
	r.writeFile(f)
	r.wantSuccess(r.execute(&command{line: unban + " --yes"}))
	r.converge(f, h.Name)
	r.file.tpm = ""
}

// wantWithdrawn checks that both the plan and the result have each kind for the first host. Otherwise
// a reworded sentence would escape the observer.
func (r *run) wantWithdrawn(c *command, kinds ...withdrawalKind) {
	r.t.Helper()
	claims := r.withdrawalClaims(c)[r.hosts[0]]
	for _, kind := range kinds {
		for part, isInPlan := range map[string]bool{"plan": true, "result": false} {
			if !slices.ContainsFunc(claims, func(w withdrawal) bool { return w.kind == kind && w.isInPlan == isInPlan }) {
				r.t.Errorf("the %s withdraws no %s", part, kind)
			}
		}
	}
}
