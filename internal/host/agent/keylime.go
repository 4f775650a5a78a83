// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/host/step"
)

// PrepareKeylime returns an error if Keylime's own configuration overrides the attestation settings
// in agent.toml. It also makes this agent's renewals start the Keylime services that those settings
// apply to.
func (a *Agent) PrepareKeylime(ctx context.Context) error {
	s, ok := a.attestationSet()
	if !ok {
		return nil
	}
	a.installer.StartAttestation = true
	return step.Wrap(StepInstall, "", s.installer.CheckAttestation(ctx, s.items))
}

// EnableKeylime enables the systemd units of the Keylime services that the attestation settings
// apply to.
func (a *Agent) EnableKeylime(ctx context.Context) error {
	s, ok := a.attestationSet()
	if !ok {
		return nil
	}
	return s.installer.EnableAttestation(ctx, s.items)
}

// attestationSet returns Keylime's certificate set, and whether the host has both that set and
// attestation settings.
func (a *Agent) attestationSet() (certSet, bool) {
	keylimeSet := a.sets()[0]
	return keylimeSet, keylimeSet.isKeylime() && a.installer.Attestation != keylime.Attestation{}
}
