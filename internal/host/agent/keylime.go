// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/host/step"
)

// PrepareKeylime returns an error if Keylime's own configuration defeats the attestation settings in
// agent.toml. Otherwise, this agent's renewals start the services that those settings are for.
func (a *Agent) PrepareKeylime(ctx context.Context) error {
	s, ok := a.attestedSet()
	if !ok {
		return nil
	}
	a.install.StartAttestation = true
	return step.Wrap(StepInstall, "", s.install.CheckAttestation(ctx, s.items))
}

// EnableKeylime enables the units of the services that the attestation settings are for.
func (a *Agent) EnableKeylime(ctx context.Context) error {
	s, ok := a.attestedSet()
	if !ok {
		return nil
	}
	return s.install.EnableAttestation(ctx, s.items)
}

// attestedSet returns Keylime's set, and whether the host has that set and attestation settings.
func (a *Agent) attestedSet() (set, bool) {
	first := a.sets()[0]
	return first, first.ofKeylime() && a.install.Attestation != keylime.Attestation{}
}
