// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/host/step"
)

// PrepareKeylime returns an error if Keylime's own configuration overrides the attestation settings
// in agent.toml. As a side effect, this agent's later renewals start the affected Keylime services.
func (a *Agent) PrepareKeylime(ctx context.Context) error {
	s, ok := a.attestationSet()
	if !ok {
		return nil
	}
	a.installer.StartAttestation = true
	return step.Wrap(StepInstall, "", s.installer.CheckAttestation(ctx, s.items))
}

// KeylimeToRepair names the certificates whose renewal gives a Keylime component the settings that it has lost.
func (a *Agent) KeylimeToRepair(ctx context.Context) []string {
	s, ok := a.attestationSet()
	if !ok {
		return nil
	}
	// A renewal cannot repair a configuration that it cannot read, and doctor reports that error.
	names, _ := s.installer.LackingAttestation(ctx, s.items)
	return names
}

// EnableKeylime enables the systemd units of the Keylime services that are affected by the
// attestation settings in agent.toml.
func (a *Agent) EnableKeylime(ctx context.Context) error {
	s, ok := a.attestationSet()
	if !ok {
		return nil
	}
	return s.installer.EnableAttestation(ctx, s.items)
}

// attestationSet returns Keylime's certificate set. The boolean is false if the host has no such
// set or no attestation settings.
func (a *Agent) attestationSet() (certSet, bool) {
	keylimeSet := a.sets()[0]
	return keylimeSet, keylimeSet.isKeylime() && a.installer.Attestation != keylime.Attestation{}
}
