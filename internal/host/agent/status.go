// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
)

// Status is what is installed on this host and what the last renewals did.
type Status struct {
	Record
	InUse                           // -1: it is not installed
	Unproven     bool               `json:"unproven,omitempty"` // its installation ended in the middle: a renewal is due
	Damage       []install.Damage   `json:"damage,omitempty"`   // installed files that another program has changed
	Certificates []Certificate      `json:"certificates"`
	SystemRoots  []systemtrust.Root `json:"system_roots,omitempty"`
	Doubts       []install.Doubt    `json:"not_proven,omitempty"` // installed, and not seen served
	Down         []string           `json:"down,omitempty"`       // services that did not come back when a set was taken back
	Reloading    []Reloading        `json:"reloading,omitempty"`
	NextRenewal  time.Time          `json:"next_renewal,omitzero"` // zero: now
	HeldUntil    time.Time          `json:"held_until,omitzero"`   // no renewal by the clock before it: a new set was not served
	Level        alarm.Level        `json:"level"`                 // of the most urgent alarm
	Alarms       []Alarm            `json:"alarms,omitempty"`      // the most urgent first
	NoTPMKeys    []Reader           `json:"cannot_use_tpm_keys,omitempty"`
	Remarks      []string           `json:"remarks,omitempty"` // see [Agent.Remarks]
	Sinks        []SinkStatus       `json:"sinks,omitempty"`
	Secrets      []secrets.Status   `json:"secrets,omitempty"`
}

// Record describes the last renewals. It is only shown: no certificate is renewed by it.
type Record struct {
	Host        string            `json:"host,omitempty"`
	LastAttempt time.Time         `json:"last_attempt,omitzero"`
	LastSuccess time.Time         `json:"last_success,omitzero"`
	RenewBy     time.Time         `json:"renew_by,omitzero"` // the server's wish at the last success
	Auto        map[string]string `json:"auto,omitempty"`    // see [Outcome]; of the last renewal of each certificate
	Failure     *Failure          `json:"failure,omitempty"` // of the last attempt

	Authorities    map[string][]trust.Authority `json:"authorities,omitempty"`     // by certificate: its issuer first, its root last
	EntityPolicies []string                     `json:"entity_policies,omitempty"` // rights that this host has beside the auth method's
	OldCRLs        map[string]time.Time         `json:"old_crls,omitempty"`        // by PKI mount: when its revocation list expired, at the last success
	Clock          *Clock                       `json:"clock,omitempty"`           // as the server's last answer showed it
}

// Clock is how far the server's clock is from this host's.
type Clock struct {
	Offset time.Duration `json:"offset_ns"` // the server's minus ours, to about a second
	At     time.Time     `json:"at"`
}

// String says which of the two is behind.
func (c Clock) String() string {
	if c.Offset < 0 {
		return "this host's clock is " + alarm.Span(-c.Offset) + " ahead of OpenBao's"
	}
	return "this host's clock is " + alarm.Span(c.Offset) + " behind OpenBao's"
}

// Wrong reports that the clocks differ by more than half of the minute by which certificates are
// usually dated back. The clock may be nil.
func (c *Clock) Wrong() bool { return c != nil && c.Offset.Abs() > 30*time.Second }

// Reloading is a reload command that has not ended yet. Its certificate is in place, and is
// proven, or taken back, when the command has ended.
type Reloading struct {
	Certificate string `json:"certificate"`
	install.Reloading
	Ended bool `json:"ended,omitempty"` // and no look has seen that yet
}

// Due returns the next regular renewal, with the server's wish and the cooldown.
func (s *Status) Due() time.Time {
	if !s.RenewBy.IsZero() && s.RenewBy.Before(s.NextRenewal) {
		return latest(s.RenewBy, s.HeldUntil)
	}
	return latest(s.NextRenewal, s.HeldUntil)
}

// Usable reports that services can start: every certificate is installed and valid, and has its key.
func (s *Status) Usable(now time.Time) bool {
	return !slices.ContainsFunc(s.Certificates, func(c Certificate) bool {
		return c.Serial == "" || c.Key.NotGiven || now.Before(c.NotBefore) || now.After(c.NotAfter)
	})
}

// FirstEnd returns when the first certificate expires, zero if none is installed.
func (s *Status) FirstEnd() (first time.Time) {
	for _, c := range s.Certificates {
		if c.Serial != "" && (first.IsZero() || c.NotAfter.Before(first)) {
			first = c.NotAfter
		}
	}
	return first
}

// Left returns how long all installed certificates stay valid.
func (s *Status) Left(now time.Time) time.Duration { return max(s.FirstEnd().Sub(now), 0) }

// ValidFrom returns when the newest certificate was issued. A clock that shows less is wrong.
func (s *Status) ValidFrom() (from time.Time) {
	for _, c := range s.Certificates {
		from = latest(from, c.NotBefore)
	}
	return from
}

// KeyStatus says where the key of a certificate is.
type KeyStatus struct {
	Mode       issuer.Mode `json:"mode,omitempty"` // as it is on the disk; "" where there is none
	Configured issuer.Mode `json:"configured"`
	Why        string      `json:"why,omitempty"`           // where auto is configured: why it was decided so
	NotGiven   bool        `json:"not_given_out,omitempty"` // sealed, and not unsealed since the boot
	Policy     *KeyPolicy  `json:"policy,omitempty"`        // of a sealed key
	Problem    string      `json:"problem,omitempty"`       // a sealed key that no TPM will open
}

// KeyPolicy says in which states of the machine a sealed key comes back. Without
// PCRs it does in any.
type KeyPolicy struct {
	Bank      string `json:"pcr_bank,omitempty"`
	PCRs      []int  `json:"pcrs,omitempty"`
	Announced int    `json:"announced_states"` // beside the state of its making
}

// describeKey describes the key on the disk, whatever is configured now.
func describeKey(c *config.Certificate, installed install.Certificate, reason string) KeyStatus {
	k := KeyStatus{Configured: issuer.Mode(c.Key), NotGiven: installed.NotGiven}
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
		k.Why = reason
	}
	return k
}

func describePolicy(sealed []byte) (policy *KeyPolicy, problem string) {
	output, err := issuer.SealedPolicy(sealed)
	switch {
	case err != nil:
		return nil, err.Error()
	case len(output.States) == 0:
		return &KeyPolicy{}, ""
	}
	return &KeyPolicy{Bank: tpm.BankName(output.Bank), PCRs: output.PCRs, Announced: len(output.States) - 1}, ""
}

// Reader is a program of this host that cannot use keys in the TPM, and why.
type Reader struct {
	Service string `json:"service"`
	Why     string `json:"why"`
}

// listTPMKeyLimitations lists the programs that are known not to use keys in the TPM.
func listTPMKeyLimitations(certs []config.Certificate) (limitations []Reader) {
	for _, c := range certs {
		listed := slices.ContainsFunc(limitations, func(r Reader) bool { return r.Service == c.Serves() })
		if reason := c.NoTPMKey(); reason != "" && c.Usage() != config.Root && !listed {
			limitations = append(limitations, Reader{Service: c.Serves(), Why: reason})
		}
	}
	return limitations
}
