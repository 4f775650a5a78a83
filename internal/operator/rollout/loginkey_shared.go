// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
)

// replaceSharedKey gives a machine a new login key if it has the key of another host, as a cloned disk does. It
// returns the new identity, or nil if the key stays. A failure is only a note, because the host works with the
// shared key, and "omen status" reports that key.
func (a *applier) replaceSharedKey(bao *openbao.Client, h *fleet.Host, identity *remote.Identity, r *Result) *remote.Identity {
	if identity.LoginKey.Check() != nil { // the machine has no key
		return nil
	}
	owner := a.claimLoginKey(h, identity.LoginKey)
	if owner == h.Name {
		return nil
	}
	own, err := a.Runner.EnsureLoginKey(bao.Context(), h, identity.LoginKey)
	if err != nil {
		r.Notes = append(r.Notes, "cannot replace the login key, which "+owner+" also has: "+err.Error())
		return nil
	}
	r.Notes = append(r.Notes, "created the login key "+own.LoginKey.Short()+", because the host had the same key as "+owner)
	return own
}

// recordOwnKey is like replaceSharedKey, for a machine whose key OpenBao requires already.
func (a *applier) recordOwnKey(bao *openbao.Client, h *fleet.Host, name string, identity *remote.Identity, r *Result) error {
	owner := a.claimLoginKey(h, identity.LoginKey)
	if owner == h.Name {
		return nil
	}
	// The host must not lose its key unless the token may record another.
	isAllowed := bao.IfAllowed(func(bao *openbao.Client) { bao.Apply(a.defaultKeyChange(name, identity)) })
	if err := bao.Err(); err != nil {
		return err
	}
	if !isAllowed {
		r.Notes = append(r.Notes, "this token may not replace the login key, which "+owner+" also has")
		return nil
	}
	if own := a.replaceSharedKey(bao, h, identity, r); own != nil {
		bao.Apply(a.defaultKeyChange(name, own))
	}
	return bao.Err()
}
