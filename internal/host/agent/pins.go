// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/keylimepins"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
)

const keylimeStore = install.DefaultStateDir + "/" + keylime.SetName

// keylimeService describes the service of a Keylime certificate.
func (a *Agent) keylimeService(c *config.Certificate) service.Spec {
	profile, _ := keylime.Find(c.Profile)
	spec := service.Spec{Root: a.root(), Unit: c.Service.Unit, Units: profile.Units, Program: profile.Program}
	if profile.RunsAs {
		spec.Start = c.Service.Start
		spec.User = cmp.Or(c.Service.User, "root")
		spec.PinFile = filepath.Join(keylimeStore, keylimeguard.CommandFileName)
	}
	return spec
}

// keylimeAgentCertificate returns the certificate of this host's Keylime agent, or nil.
func (a *Agent) keylimeAgentCertificate() *config.Certificate {
	for i, c := range a.config.Certificates {
		if profile, _ := keylime.Find(c.Profile); profile.RunsAs {
			return &a.config.Certificates[i]
		}
	}
	return nil
}

// updatePins pins the Keylime agent's settings without waiting for its next restart. A failure does not stop
// a renewal, because the status notes missing pins.
func (a *Agent) updatePins(ctx context.Context) {
	c := a.keylimeAgentCertificate()
	// The first installation pins the settings itself, and leaves nothing behind if it is rejected.
	if c == nil || !statedir.MayExist(filepath.Join(a.root(), keylimeStore, generation.CurrentName)) {
		return
	}
	if err := keylimepins.Ensure(ctx, a.keylimeService(c)); err != nil {
		a.log.Warn("cannot pin the settings of the Keylime agent", "error", err)
	}
}

// Confinement is the result of checking whether another user can make a Keylime service act as root.
type Confinement struct {
	HasAgent   bool     // whether this host has a Keylime agent to check
	Err        error    // why the pins do not confine the Keylime agent
	Overridden []string // descriptions of the settings that a pin overrides

	refusals []Alarm // for the services that omen-agent refuses to restart
}

// Confinement checks this host's Keylime services.
func (a *Agent) Confinement(ctx context.Context, s *State) *Confinement {
	result := a.checkPins(ctx, s)
	for _, c := range a.config.Certificates {
		if profile, _ := keylime.Find(c.Profile); profile.Program == "" {
			continue
		}
		if err := checkSafeStart(ctx, a.keylimeService(&c)); errors.Is(err, keylimeguard.ErrUnsafeStart) {
			result.refusals = append(result.refusals, Alarm{AlarmSetup, alarm.Critical, c.Name, joinHints(err.Error(), errhint.Of(err))})
		}
	}
	return &result
}

func checkSafeStart(ctx context.Context, spec service.Spec) error {
	controller, err := keylimeguard.FindService(ctx, spec)
	if err != nil {
		return err
	}
	defer controller.Close()
	return keylimeguard.CheckSafeStart(ctx, controller)
}

func (a *Agent) checkPins(ctx context.Context, s *State) Confinement {
	c := a.keylimeAgentCertificate()
	if c == nil {
		return a.checkPinsOfSiteAgent(ctx)
	}
	isInstalled := slices.ContainsFunc(s.Certificates, func(other Certificate) bool { return other.Name == c.Name && other.Serial != "" })
	if !isInstalled { // the first installation writes the pins
		return Confinement{}
	}
	overridden, err := keylimepins.Check(ctx, a.keylimeService(c), a.installer.Attestation)
	return Confinement{HasAgent: true, Err: err, Overridden: overridden}
}

// checkPinsOfSiteAgent checks a Keylime agent that is not in agent.toml. omen-agent pins nothing there, because
// the site has not handed the unit over.
func (a *Agent) checkPinsOfSiteAgent(ctx context.Context) (result Confinement) {
	units, err := keylimepins.UnitsInUse(ctx)
	if err != nil && statedir.MayExist(filepath.Join(a.root(), keylime.ConfigDir)) {
		return Confinement{HasAgent: true, Err: err}
	}
	for _, unit := range units {
		overridden, err := keylimepins.Check(ctx, service.Spec{Root: a.root(), Unit: unit}, keylime.Attestation{})
		result = Confinement{HasAgent: true, Err: err, Overridden: overridden}
		if err != nil {
			break
		}
	}
	return result
}

func (s *State) assessConfinement(c *Confinement) {
	if c == nil {
		return
	}
	for _, refusal := range c.refusals {
		s.AddAlarm(refusal)
	}
	if c.Err != nil {
		s.note(alarm.NoteUnconfined, "omen-agent does not confine the Keylime agent: "+joinHints(c.Err.Error(), keylimeguard.PinsHint))
	}
}
