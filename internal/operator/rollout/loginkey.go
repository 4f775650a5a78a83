// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// recordLoginKey makes OpenBao require the key that the host has. The host has stored the key before it
// responds, and reads the file at each login, so an interruption cannot lock the host out.
func (a *applier) recordLoginKey(bao *openbao.Client, h *fleet.Host, d *planner.HostDiff, r *Result) error {
	identity, err := a.Runner.EnsureLoginKey(bao.Context(), h, "")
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
	if h.LoginKey == fleet.Unset {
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
		a.noteIntruder(h, r)
	}
	if h.LoginKey != fleet.Unset {
		return nil
	}
	return a.recordOwnKey(bao, h, name, identity, r)
}

// saveDefaultKey confirms or replaces a default key. It also puts a key under the default rules again once
// the file has lost its login_key.
func (a *applier) saveDefaultKey(bao *openbao.Client, name string, status *loginkey.Status, identity *remote.Identity) error {
	save := func(bao *openbao.Client) { bao.Apply(a.defaultKeyChange(name, identity)) }
	switch {
	case identity.LoginKey != status.RequiredKey():
		save(bao)
	case status.FromLogin, status.OperatorKey() != "":
		bao.IfAllowed(save) // the right key is in effect, so a narrow token need not fail
	}
	return bao.Err()
}

// defaultKeyChange records a default key. Only root's answer over SSH decides whether the key is volatile,
// because the record may come from an intruder.
func (a *applier) defaultKeyChange(name string, identity *remote.Identity) openbao.Change {
	fields := openbao.Fields{"public_key": string(identity.LoginKey)}
	if identity.LoginKeyVolatile {
		fields["reset_count"] = identity.ResetCount
	}
	return openbao.Write(loginkey.DefaultPath(a.observed.AuthPath, name), fields)
}

// noteListedKey follows a step of an early phase, which may have replaced a login key with the one in the file.
func (a *applier) noteListedKey(d *planner.HostDiff, step *planner.Step, r *Result) {
	h := a.Fleet.Find(d.Host)
	if h == nil || h.LoginKeyValue == "" || h.LoginKeyValue == a.observed.LoginKeyOf(h).RequiredKey() {
		return
	}
	path := a.observed.RequireLoginKey(h, h.LoginKeyValue).Path
	if slices.ContainsFunc(step.Requests, func(c openbao.Change) bool { return c.Path == path }) {
		a.noteIntruder(h, r)
	}
}

// noteIntruder follows the replacement of a host's login key. If the old key has gone on signing logins after
// root was refused, whoever held it has had all that the host may get.
func (a *applier) noteIntruder(h *fleet.Host, r *Result) {
	if !a.observed.LoginKeyOf(h).IsContested() {
		return
	}
	r.IntruderLoggedIn = true
	r.Notes = append(r.Notes, "the old login key signed a login after another login had been refused, so an intruder may have logged in as "+h.Name)
	var secrets []string
	for _, name := range lists.Union([]string{h.Name}, cmp.Or(h.PreviousName, h.Name)) {
		rules, err := openbao.ParseRules(a.observed.Policies[name])
		if err != nil {
			r.Notes = append(r.Notes, "cannot tell which secrets the intruder may have copied, because the policy of "+name+" is invalid")
		}
		secrets = lists.Union(secrets, planner.SecretsInPolicy(rules, name)...)
	}
	if len(secrets) > 0 {
		r.Notes = append(r.Notes, "the intruder may have a copy of these secrets, so change their values: "+strings.Join(secrets, ", "))
	}
	r.Notes = append(r.Notes, "unless you know who used the old key, block the host and revoke its certificates: "+termsafe.Command("omen", "quarantine", h.Name, "--revoke"))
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
		if h.LoginKey == fleet.Unset { // the first owner keeps a default key
			return h.Name
		}
	}
	first, _ := a.newLoginKeys.LoadOrStore(key, h.Name)
	return fmt.Sprint(first)
}
