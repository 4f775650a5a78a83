// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// PrepareKeylime returns an error if Keylime's own configuration overrides the attestation settings
// in agent.toml, or does not fit the TPM. As a side effect, this agent's later renewals start the affected Keylime services.
func (a *Agent) PrepareKeylime(ctx context.Context) error {
	s, ok := a.attestationSet()
	if !ok {
		return nil
	}
	a.installer.StartAttestation = true
	if err := s.installer.CheckAttestation(ctx, s.items); err != nil {
		return step.Wrap(StepInstall, "", err)
	}
	return step.Wrap(StepInstall, "", a.checkKeylimeBank(ctx, s))
}

// checkKeylimeBank returns an error if the Keylime agent is about to get its attestation settings, but cannot make a
// quote. A Keylime agent that has them already passes, because a refusal would let its certificate expire.
func (a *Agent) checkKeylimeBank(ctx context.Context, s certSet) error {
	c := a.keylimeAgentCertificate()
	if c == nil || !a.installer.Attestation.Covers(c.Profile) {
		return nil
	}
	isInstalled := statedir.MayExist(filepath.Join(a.root(), keylimeStore, generation.CurrentName))
	if isInstalled && !slices.Contains(a.KeylimeToRepair(ctx), c.Name) {
		return nil
	}
	survey, err := s.installer.SurveyAgent(ctx, s.items)
	if err != nil {
		return nil //nolint:nilerr // the installation reports that error, with its hint
	}
	banks, err := PCRBanks(ctx, &a.config.TPM)
	if err != nil {
		return nil //nolint:nilerr // the renewal needs the TPM too, and waits for it
	}
	return CheckKeylimeBank(survey.Settings, banks)
}

// CheckKeylimeBank returns an error unless a Keylime agent's PCR bank is among the TPM's active banks. Without that
// bank, the Keylime agent answers no request for a quote, and keeps the TPM busy until it is killed.
func CheckKeylimeBank(settings keylime.Settings, active []string) error {
	bank := settings.Bank()
	if slices.Contains(active, bank) {
		return nil
	}
	return errhint.Errorf(attest.ActivateBankHint(bank), "the Keylime agent cannot make a quote, because the PCR bank %s of its tpm_hash_alg is not active (active: %s)",
		termsafe.Line(bank), strings.Join(active, ", "))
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
