// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
)

// fingerprintInput is the part of a configuration that a renewal depends on. If its hash differs
// from the stored hash, the host renews its certificates and restarts its services. The field names
// and their order must therefore never change, even if the types in package config do.
//
// A new field needs the tag json:",omitzero", and must be zero unless it is configured. Then
// neither an upgrade nor a downgrade causes a renewal.
type fingerprintInput struct {
	OpenBao struct {
		Addresses                                                    []string
		CAFile, AuthPath, Role, Namespace, TLSServerName, WantedName string
	}
	TPM struct {
		Device, EK, EKCertificate, EKIntermediates, EventLog, OwnerAuthFile, EndorsementAuthFile string
	}
	Seal struct {
		Policy, Bank string
		PCRs         []int
	}
	PKI     struct{ Path, Anchor string }
	Keylime struct {
		ClientCA, ServerCA string
		Readers            []string

		Registrar, Verifier, Address, Mode string `json:",omitzero"`
	}
	Certificates []fingerprintCertificate
}

type fingerprintCertificate struct {
	Name, Profile, ForUsage, CommonName string
	DNS, IP                             []string
	URI, Key                            string
	LoadsTSS2                           bool
	TTL                                 struct{ Duration int64 }
	Path, Role, Anchor, Mode            string
	Agents                              []string
	AgentVersion                        string
	BundleFile, SPIFFEBundleFile        string
	Files                               struct {
		Folder, Certificate, Key, Combined, Leaf, Intermediates, CA, PKCS12, PasswordFile, Owner, KeyMode string
	}
	Service struct {
		Unit                      string
		Start                     []string
		User, Log, PIDFile, Probe string
		Action                    string
		Reload                    []string
		Signal, Program           string
	}
}

// fingerprint returns the SHA-256 hash of the fingerprintInput of a configuration.
func fingerprint(c *config.Config) string {
	var m fingerprintInput
	data, err := json.Marshal(c.ForFingerprint())
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	if err == nil {
		data, err = json.Marshal([]any{m.OpenBao, m.TPM, m.Seal, m.PKI, m.Keylime, m.Certificates})
	}
	if err != nil { // cannot happen for values that were decoded from TOML
		return "unknown"
	}
	return fmt.Sprintf("%x", sha256.Sum256(data))
}

// SetFingerprint hashes the part of a configuration that the certificate set of cert depends on.
func SetFingerprint(c *config.Config, cert *config.Certificate) string {
	part := *c
	if cert.Profile == config.General {
		part.Certificates = []config.Certificate{*cert}
		part.Keylime = config.Keylime{}
	} else {
		part.Certificates = slices.DeleteFunc(slices.Clone(c.Certificates), func(other config.Certificate) bool {
			_, isKeylime := keylime.Find(other.Profile)
			return !isKeylime
		})
	}
	return fingerprint(&part)
}

// setFingerprints returns the fingerprint of each certificate's set, keyed by certificate name.
func (a *Agent) setFingerprints() map[string]string {
	fingerprints := map[string]string{}
	for _, c := range a.config.Certificates {
		fingerprints[c.Name] = SetFingerprint(a.config, &c)
	}
	return fingerprints
}

// Outdated returns the names of the certificates that are missing or damaged, whose installation was
// interrupted, or that were issued for another configuration.
func (a *Agent) Outdated(s *State) (names []string) {
	current := a.currentAppliedConfig()
	a.loadAppliedConfig(s.saved, current)
	for _, c := range s.Certificates {
		isIncomplete := c.Serial == "" || c.lacksFiles || c.interrupted
		if isIncomplete || a.history.appliedConfigs[c.Name].Configuration != current.Configuration {
			names = append(names, c.Name)
		}
	}
	return names
}
