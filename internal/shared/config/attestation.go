// SPDX-License-Identifier: Apache-2.0

package config

import (
	"maps"
	"slices"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
)

// Attestation returns the addresses and the attestation mode for Keylime's components on this host.
func (k *Keylime) Attestation() keylime.Attestation {
	return keylime.Attestation{Registrar: k.Registrar, Verifier: k.Verifier, Address: k.Address, Mode: k.Mode}
}

// Settings returns the non-empty [keylime] settings that a join command can set, keyed by their
// TOML key. It returns nil if all of them are empty.
func (k *Keylime) Settings() map[string]string {
	settings := map[string]string{
		program.KeyRegistrar: k.Registrar, program.KeyVerifier: k.Verifier, program.KeyAddress: k.Address,
		program.KeyMode: k.Mode, program.KeyAgentVersion: k.AgentVersion,
	}
	maps.DeleteFunc(settings, func(_, value string) bool { return value == "" })
	if len(settings) == 0 {
		return nil
	}
	return settings
}

func (k *Keylime) checkSettings() *validationError {
	for _, setting := range program.KeylimeExtras(k.Settings()) {
		if err := program.CheckKeylimeSetting(setting.Name, setting.Value); err != nil {
			return newErrorFunc("keylime", 0)(setting.Name, errhint.Of(err), "%w", err)
		}
	}
	return nil
}

func (k *Keylime) clearSettings() {
	k.Registrar = ""
	k.Verifier = ""
	k.Address = ""
	k.Mode = ""
	k.AgentVersion = ""
}

// HasPushAgent reports whether the host is configured for Keylime's push model agent.
func (c *Config) HasPushAgent() bool {
	return slices.ContainsFunc(c.Certificates, func(cert Certificate) bool { return cert.Profile == keylime.PushAgent })
}
