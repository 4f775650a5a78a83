// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"fmt"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/util/errhint"
)

// recordLoginKey makes OpenBao require the key that the host has. The host has stored the key before it
// responds, and reads the file at each login, so an interruption cannot lock the host out.
func (a *applier) recordLoginKey(bao *openbao.Client, h *fleet.Host, d *planner.HostDiff, r *Result) error {
	identity, err := a.Runner.EnsureLoginKey(bao.Context(), h)
	if err != nil {
		return err
	}
	if err := a.checkTPM(h, cmp.Or(d.PreviousName, h.Name), identity.TPM); err != nil {
		return err
	}
	key := identity.LoginKey
	if h.LoginKeyValue != "" && h.LoginKeyValue != key {
		hint := fmt.Sprintf("if the host has lost its previous key, set this in its table, and apply again:\nlogin_key = %q", key)
		return errhint.Errorf(hint, "%s does not have the login key that the fleet file lists", h.SSH)
	}
	previous := a.observed.LoginKeyOf(h)
	if key == previous {
		return nil
	}
	if owner := a.claimLoginKey(h.Name, key); owner != h.Name {
		return errhint.Errorf(`a cloned disk needs its own key. See "Golden images, clones and snapshots" in /usr/share/doc/omen/docs/tpms.md`, "the host has the same login key as %s", owner)
	}
	bao.Apply(a.observed.RequireLoginKey(h, key))
	if err := bao.Err(); err != nil {
		return err
	}
	if previous == "" {
		r.Notes = append(r.Notes, "logins now need the login key "+key.Short())
	} else {
		r.Notes = append(r.Notes, "replaced the login key "+previous.Short()+" with "+key.Short())
	}
	return nil
}

// tryLoginKey records the key of a host whose other steps have to wait. The reason to wait may come from a
// report, which the intruder whom the key shuts out can write.
func (a *applier) tryLoginKey(bao *openbao.Client, d *planner.HostDiff, r *Result) {
	for _, step := range d.Steps {
		if step.Action != planner.RecordLoginKey {
			continue
		}
		// If the document cannot be read, the key is still more important than this check.
		text, _ := a.Runner.JoinedDocument(bao.Context(), a.Fleet.Find(d.Host))
		if from := a.otherFleet(text); from != "" {
			r.Notes = append(r.Notes, "cannot record the login key: the host belongs to "+from)
			continue
		}
		if err := a.runStep(bao, d, step, r); err != nil {
			r.Notes = append(r.Notes, "cannot record the login key: "+err.Error())
		}
	}
}

// claimLoginKey returns the host that a key belongs to, which is host unless another has had the key first.
func (a *applier) claimLoginKey(host string, key loginkey.Public) (owner string) {
	for name, record := range a.observed.Hosts {
		if record.LoginKey.RequiredKey() == key {
			return name
		}
	}
	first, _ := a.newLoginKeys.LoadOrStore(key, host)
	return fmt.Sprint(first)
}
