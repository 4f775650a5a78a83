// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"fmt"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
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
	name := cmp.Or(d.PreviousName, h.Name)
	if err := a.checkTPM(h, name, identity.TPM); err != nil {
		return err
	}
	key := identity.LoginKey
	if h.LoginKeyValue != "" && h.LoginKeyValue != key {
		hint := fmt.Sprintf("if the host has lost its previous key, set this in its table, and apply again:\nlogin_key = %q", key)
		return errhint.Errorf(hint, "%s does not have the login key that the fleet file lists", h.SSH)
	}
	status := a.observed.LoginKeyOf(h)
	if h.LoginKey == fleet.Unset && status.OperatorKey() == "" {
		err = a.saveDefaultKey(bao, name, status, identity)
	} else {
		err = a.saveOperatorKey(bao, h, status, key)
	}
	switch previous := status.RequiredKey(); {
	case err != nil:
		return err
	case previous == "":
		r.Notes = append(r.Notes, "logins now need the login key "+key.Short())
	case previous != key:
		r.Notes = append(r.Notes, "replaced the login key "+previous.Short()+" with "+key.Short())
	}
	return nil
}

// saveDefaultKey confirms or replaces a default key. Only root's answer over SSH decides whether the key is
// volatile, because the record may come from an intruder.
func (a *applier) saveDefaultKey(bao *openbao.Client, name string, status *loginkey.Status, identity *remote.Identity) error {
	fields := openbao.Fields{"public_key": string(identity.LoginKey)}
	if identity.LoginKeyVolatile {
		fields["reset_count"] = identity.ResetCount
	}
	save := func(bao *openbao.Client) {
		bao.Apply(openbao.Write(loginkey.DefaultPath(a.observed.AuthPath, name), fields))
	}
	switch {
	case identity.LoginKey != status.RequiredKey():
		save(bao)
	case status.FromLogin:
		bao.IfAllowed(save) // the right key is in effect, so a narrow token need not fail
	}
	return bao.Err()
}

// saveOperatorKey records a key as login_key = true asks for it. With that setting, no other host may have the key.
func (a *applier) saveOperatorKey(bao *openbao.Client, h *fleet.Host, status *loginkey.Status, key loginkey.Public) error {
	if key == status.OperatorKey() {
		return nil
	}
	if h.LoginKey == fleet.On {
		if owner := a.claimLoginKey(h, key); owner != h.Name {
			return errhint.Errorf(planner.ClonedDiskHint, "the host has the same login key as %s", owner)
		}
	}
	bao.Apply(a.observed.RequireLoginKey(h, key))
	return bao.Err()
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

// claimLoginKey returns the host that a key belongs to, which is h unless another has had the key first.
func (a *applier) claimLoginKey(h *fleet.Host, key loginkey.Public) (owner string) {
	for _, name := range a.observed.LoginKeyOwners()[key] {
		if name != h.Name && name != h.PreviousName {
			return name
		}
	}
	first, _ := a.newLoginKeys.LoadOrStore(key, h.Name)
	return fmt.Sprint(first)
}
