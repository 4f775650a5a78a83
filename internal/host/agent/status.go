// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
)

// Status describes the certificates that are installed on this host, and the results of recent
// renewals.
type Status struct {
	Record
	CurrentGenerations                                 // generation numbers; -1 means not installed
	Interrupted        bool                            `json:"unproven,omitempty"` // whether an installation was interrupted, which makes a renewal due
	Damage             []install.Damage                `json:"damage,omitempty"`   // installed files that another program has changed
	Certificates       []Certificate                   `json:"certificates"`
	SystemRoots        []systemtrust.Root              `json:"system_roots,omitempty"`
	Unverified         []install.UnverifiedCertificate `json:"not_proven,omitempty"` // installed, but not confirmed by a probe
	Down               []string                        `json:"down,omitempty"`       // services that did not start again after a rollback
	Reloading          []Reloading                     `json:"reloading,omitempty"`
	NextRenewal        time.Time                       `json:"next_renewal,omitzero"` // zero if a renewal is due now
	CooldownUntil      time.Time                       `json:"held_until,omitzero"`   // end of the cooldown after a failed reload or probe
	Level              alarm.Level                     `json:"level"`                 // level of the most urgent alarm
	Alarms             []Alarm                         `json:"alarms,omitempty"`      // sorted by urgency, most urgent first
	NoTPMKeys          []TPMKeyLimitation              `json:"cannot_use_tpm_keys,omitempty"`
	Warnings           []string                        `json:"remarks,omitempty"` // see [Agent.Warnings]
	Sinks              []SinkStatus                    `json:"sinks,omitempty"`
	Secrets            []secrets.Status                `json:"secrets,omitempty"`
}

// Record describes recent renewals. It is informational: the agent does not use it to decide which
// certificates to renew.
type Record struct {
	Host           string            `json:"host,omitempty"`
	LastAttempt    time.Time         `json:"last_attempt,omitzero"`
	LastSuccess    time.Time         `json:"last_success,omitzero"`
	RenewBy        time.Time         `json:"renew_by,omitzero"` // OpenBao's deadline for the next login, as of the last success
	KeyModeReasons map[string]string `json:"auto,omitempty"`    // why key = "auto" chose its mode, keyed by certificate name
	Failure        *Failure          `json:"failure,omitempty"` // nil if the last attempt succeeded

	// Restriction is the cause for which the last login got a restricted token, or "".
	Restriction string `json:"restriction,omitempty"`
	// WasRefused is true if OpenBao refused the last renewal or check-in that reached it. Unlike Failure,
	// it outlasts an outage.
	WasRefused bool `json:"was_refused,omitempty"`

	Authorities    map[string][]trust.Authority `json:"authorities,omitempty"`     // chains from issuer to root, keyed by certificate name
	EntityPolicies []string                     `json:"entity_policies,omitempty"` // token policies that come from the host's identity entity
	ExpiredCRLs    map[string]time.Time         `json:"old_crls,omitempty"`        // expiry of each CRL that had expired at the last success, keyed by PKI mount
	Clock          *Clock                       `json:"clock,omitempty"`           // clock offset measured from OpenBao's last response
}

// Clock is a measurement of the offset between OpenBao's clock and this host's clock.
type Clock struct {
	Offset time.Duration `json:"offset_ns"` // OpenBao's time minus this host's time, accurate to about a second
	At     time.Time     `json:"at"`
}

// String describes how far this host's clock is ahead of or behind OpenBao's clock.
func (c Clock) String() string {
	if c.Offset < 0 {
		return "this host's clock is " + alarm.FormatDuration(-c.Offset) + " ahead of OpenBao's"
	}
	return "this host's clock is " + alarm.FormatDuration(c.Offset) + " behind OpenBao's"
}

// IsSkewed reports whether the clocks differ by more than 30 seconds. That is half of the usual
// backdating of certificates. It returns false if c is nil.
func (c *Clock) IsSkewed() bool { return c != nil && c.Offset.Abs() > 30*time.Second }

// Reloading describes an installation that is waiting for its reload command. The certificate is in
// place, and is verified or rolled back after the command exits.
type Reloading struct {
	Certificate string `json:"certificate"`
	install.Reloading
	Ended bool `json:"ended,omitempty"` // the command has exited, but no reconcile pass has handled that yet
}

// Due returns the time of the next regular renewal, taking OpenBao's deadline and any cooldown into
// account.
func (s *Status) Due() time.Time {
	if !s.RenewBy.IsZero() && s.RenewBy.Before(s.NextRenewal) {
		return latest(s.RenewBy, s.CooldownUntil)
	}
	return latest(s.NextRenewal, s.CooldownUntil)
}

// Usable reports whether services can start. That requires every certificate to be installed and
// valid, and every key to be available or replaced by a throwaway.
func (s *Status) Usable(now time.Time) bool {
	return !slices.ContainsFunc(s.Certificates, func(c Certificate) bool {
		lacksKey := c.Key.NotUnsealed && !c.IsThrowaway()
		return c.Serial == "" || lacksKey || now.Before(c.NotBefore) || now.After(c.NotAfter)
	})
}

// EarliestExpiry returns when the first certificate expires, or the zero time if no certificate is
// installed.
func (s *Status) EarliestExpiry() (first time.Time) {
	for _, c := range s.Certificates {
		if c.Serial != "" && (first.IsZero() || c.NotAfter.Before(first)) {
			first = c.NotAfter
		}
	}
	return first
}

// RemainingValidity returns the time until the first installed certificate expires.
func (s *Status) RemainingValidity(now time.Time) time.Duration {
	return max(s.EarliestExpiry().Sub(now), 0)
}

// ValidFrom returns the start of the newest certificate's validity. A clock that shows an earlier
// time is wrong.
func (s *Status) ValidFrom() (from time.Time) {
	for _, c := range s.Certificates {
		from = latest(from, c.NotBefore)
	}
	return from
}

// KeyStatus describes how the key of a certificate is stored.
type KeyStatus struct {
	Mode        issuer.Mode `json:"mode,omitempty"` // mode of the installed key; "" if no key is installed
	Configured  issuer.Mode `json:"configured"`
	Reason      string      `json:"why,omitempty"`           // why key = "auto" chose the mode
	NotUnsealed bool        `json:"not_given_out,omitempty"` // whether the key is sealed and has not been unsealed since boot
	Policy      *KeyPolicy  `json:"policy,omitempty"`        // nil unless the key is sealed
	Problem     string      `json:"problem,omitempty"`       // why the sealed key is unusable, such as a corrupt file
}

// KeyPolicy describes the PCR states in which a sealed key can be unsealed. If PCRs is empty, the
// key can be unsealed in any state.
type KeyPolicy struct {
	Bank      string `json:"pcr_bank,omitempty"`
	PCRs      []int  `json:"pcrs,omitempty"`
	Announced int    `json:"announced_states"` // number of allowed PCR states, not counting the state at sealing time
}

// describeKey describes the installed key, which may differ from the current configuration.
func describeKey(c *config.Certificate, installed install.Certificate, reason string) KeyStatus {
	k := KeyStatus{Configured: issuer.Mode(c.Key), NotUnsealed: installed.NotGiven}
	switch installed.KeyPlace {
	case install.KeyInTPM:
		k.Mode = issuer.ModeResident
	case install.KeySealed:
		k.Mode = issuer.ModeSealed
		k.Policy, k.Problem = describePolicy(installed.Sealed)
	case install.KeyInFile:
		k.Mode = issuer.ModeFile
	}
	if k.Configured == issuer.ModeAuto && k.Mode != "" {
		k.Reason = reason
	}
	return k
}

func describePolicy(sealed []byte) (policy *KeyPolicy, problem string) {
	sealedPolicy, err := issuer.SealedPolicy(sealed)
	switch {
	case err != nil:
		return nil, err.Error()
	case len(sealedPolicy.States) == 0:
		return &KeyPolicy{}, ""
	}
	return &KeyPolicy{Bank: tpm.BankName(sealedPolicy.Bank), PCRs: sealedPolicy.PCRs, Announced: len(sealedPolicy.States) - 1}, ""
}

// TPMKeyLimitation describes why a service on this host cannot use keys inside the TPM.
type TPMKeyLimitation struct {
	Service string `json:"service"`
	Reason  string `json:"why"`
}

// listTPMKeyLimitations returns the services that are known not to support keys inside the TPM.
func listTPMKeyLimitations(certs []config.Certificate) (limitations []TPMKeyLimitation) {
	for _, c := range certs {
		listed := slices.ContainsFunc(limitations, func(r TPMKeyLimitation) bool { return r.Service == c.ConsumerName() })
		if reason := c.TPMKeyUnsupportedReason(); reason != "" && c.Usage() != config.UsageRoot && !listed {
			limitations = append(limitations, TPMKeyLimitation{Service: c.ConsumerName(), Reason: reason})
		}
	}
	return limitations
}
