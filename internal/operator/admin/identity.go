// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// disableIdentities adds the steps that make OpenBao reject the tokens that a host already holds.
// If an identity is shared, or the token may not change it, disableIdentities adds a note instead
// of a step.
func disableIdentities(p *plan.Plan, name string) {
	child := p.Bao.Child()
	description := "block the tokens that " + name + " already has"
	for _, e := range child.Entities(child.Host(name)) {
		switch {
		case e.Disabled:
		case len(e.OtherAliases) > 0:
			p.Notef(`%s shares its identity with %s, so its tokens remain valid until they expire. For details, run "omen audit"`, name, e.OtherAliases[0].Name)
		case child.CannotUpdate(e.Path()):
			p.Notef("tokens that %s already has remain valid for up to %.0f minutes, because your token may not disable identities", name, openbao.MaxTokenTTL.Minutes())
		default:
			p.Add(description, openbao.Write(e.Path(), openbao.Fields{"disabled": true}))
		}
	}
	if err := child.Err(); err != nil {
		p.AddFailingStep(description, err)
	}
}

// enableIdentities adds a step for each disabled identity of a host, and returns these steps. The
// step for a shared identity fails, because the identity may have been disabled to lock out its
// other user.
func enableIdentities(p *plan.Plan, name string) (steps []*plan.Step) {
	child := p.Bao.Child()
	description := "accept the tokens of " + name + " again"
	for _, e := range child.Entities(child.Host(name)) {
		if !e.Disabled {
			continue
		}
		step := p.Add(description)
		step.Action = func(bao *openbao.Client) error { return enableIdentity(bao, name, e) }
		steps = append(steps, step)
	}
	if err := child.Err(); err != nil {
		p.AddFailingStep(description, err)
	}
	return steps
}

func enableIdentity(bao *openbao.Client, host string, e *openbao.Entity) error {
	if len(e.OtherAliases) > 0 {
		return errhint.Errorf("separate the two identities, or enable the shared one yourself",
			"%s shares the disabled identity %s with %s", host, e.ID, e.OtherAliases[0].Name)
	}
	_, err := plan.ApplyAll(bao, openbao.Write(e.Path(), openbao.Fields{"disabled": false}))
	if openbao.IsTokenDenied(err) {
		return errhint.Errorf("log in with the policy omen-operator, which may enable identities. A token with that policy "+openbao.TokenEnded,
			"the identity of %s is disabled: %w", host, err)
	}
	return err
}

// ValidTokenWarnings returns a warning for each named host that may still hold a valid token. Such a
// host can get new certificates after its current ones have been revoked.
func ValidTokenWarnings(bao *openbao.Client, names ...string) (warnings []string) {
	for _, name := range names {
		child := bao.Child()
		h := child.Host(name)
		expiry := lastTokenExpiry(h)
		if !h.HasLoggedIn() || time.Now().After(expiry) {
			continue
		}
		enabled := slices.ContainsFunc(child.Entities(h), func(e *openbao.Entity) bool { return !e.Disabled })
		if enabled || child.Err() != nil {
			warnings = append(warnings, fmt.Sprintf("any certificate that %s gets with a token that it already has. Run this command again after %s",
				name, termsafe.Time(expiry)))
		}
	}
	return warnings
}

// lastTokenExpiry returns the latest time at which the token from a host's last login can expire.
// If OpenBao has lost the time of that login, the time at which the host was blocked is used
// instead.
func lastTokenExpiry(h openbao.Host) time.Time {
	var blocked time.Time
	if h.IsBlocked() && h.StateChange != nil {
		blocked = h.StateChange.At
	}
	return cmp.Or(h.LastSeen, blocked, time.Now()).Add(openbao.MaxTokenTTL)
}
