// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"path/filepath"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/keylimepins"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/loginkey"
)

// PinsHint applies if the login key does not confine the Keylime agent.
const PinsHint = `see "Pin the Keylime agent's settings" in /usr/share/doc/omen/docs/reference/keylime.md`

// agentToConfine returns the Keylime agent's service, if this host has one and needs its login key.
func (a *Agent) agentToConfine(loginKeyState string) (spec service.Spec, found bool) {
	if loginKeyState != loginkey.Required {
		return spec, false
	}
	for _, c := range a.config.Certificates {
		if profile, _ := keylime.Find(c.Profile); profile.RunsAs {
			return service.Spec{Root: a.root(), Unit: c.Service.Unit, Units: profile.Units, Program: profile.Program, Start: c.Service.Start}, true
		}
	}
	return spec, false
}

// updatePins writes the pins while OpenBao requires the login key. Only an operator's decision removes them.
// A failure does not stop a renewal, because the status notes missing pins.
func (a *Agent) updatePins(ctx context.Context, loginKeyState string) {
	var err error
	if spec, found := a.agentToConfine(loginKeyState); found {
		err = keylimepins.Ensure(ctx, spec.Root, spec.Unit)
	} else if loginKeyState == loginkey.TurnedOff {
		err = keylimepins.Remove(ctx, a.root())
	}
	if err != nil {
		a.log.Warn("cannot update the pinned settings of the Keylime agent", "error", err)
	}
}

// Confinement is the result of checking the Keylime agent's pinned settings.
type Confinement struct {
	Err        error    // why the login key does not confine the Keylime agent
	Overridden []string // descriptions of the settings that a pin overrides
}

// Confinement returns nil unless this host has a login key and a Keylime agent.
func (a *Agent) Confinement(ctx context.Context, s *State) *Confinement {
	if s.saved.LoginKey != loginkey.Required {
		return nil
	}
	spec, found := a.agentToConfine(s.saved.LoginKey)
	if !found {
		return a.confinementOfSiteAgent(ctx)
	}
	overridden, err := keylimepins.Check(ctx, spec)
	return &Confinement{Err: err, Overridden: overridden}
}

// confinementOfSiteAgent checks a Keylime agent that is not in agent.toml. omen-agent pins nothing there, because
// the site has not handed the unit over.
func (a *Agent) confinementOfSiteAgent(ctx context.Context) (result *Confinement) {
	units, err := keylimepins.InstalledUnits(ctx)
	if err != nil && statedir.MayExist(filepath.Join(a.root(), keylime.ConfigDir)) {
		return &Confinement{Err: err}
	}
	for _, unit := range units {
		overridden, err := keylimepins.Check(ctx, service.Spec{Root: a.root(), Unit: unit})
		result = &Confinement{Err: err, Overridden: overridden}
		if err != nil {
			break
		}
	}
	return result
}
