// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"fmt"
)

// Mode determines whether a check runs and what happens if it fails.
type Mode string

// The modes. Any other value, including the empty string, is treated as Enforce.
const (
	Off     Mode = "off"     // the check does not run
	Monitor Mode = "monitor" // a failure is reported, but the host is accepted
	Enforce Mode = "enforce" // a failure rejects the host
)

// ParseMode parses "off", "monitor" or "enforce". For any other input it returns Enforce and an
// error.
func ParseMode(s string) (Mode, error) {
	if m := Mode(s); m == Off || m == Monitor || m == Enforce {
		return m, nil
	}
	return Enforce, fmt.Errorf("mode must be off, monitor or enforce, not %q", s)
}

// effective returns m if it is Off or Monitor, and Enforce otherwise.
func (m Mode) effective() Mode {
	if m == Off || m == Monitor {
		return m
	}
	return Enforce
}

// Check names one of the checks that a policy can apply to a [State].
type Check string

// The checks, in the order in which they are evaluated. A value is in a baseline if the baseline
// lists it explicitly, or if an unexpired entry contains it.
const (
	PCRValues      Check = "pcr-values"       // the PCR digest is in a baseline
	SecureBoot     Check = "secure-boot"      // Secure Boot and shim's validation are enabled
	SecureBootKeys Check = "secure-boot-keys" // PK, KEK, db, dbx and the signers match a baseline
	BootComponents Check = "boot-components"  // every boot component is in a baseline
)

// Policy specifies which boot states a role accepts. The zero Policy rejects every State.
type Policy struct {
	PCRValues      Mode `json:"pcr_values"`
	SecureBoot     Mode `json:"secure_boot"`
	SecureBootKeys Mode `json:"secure_boot_keys"`
	BootComponents Mode `json:"boot_components"`

	Baselines []Baseline `json:"baselines,omitempty"` // baselines assigned to the role
	// HostDigests are additional PCR digests that are accepted for this host only.
	HostDigests []string `json:"host_digests,omitempty"`
	// Exemptions lists checks whose rules about the chain from shim to the kernel are only monitored:
	// that shim verifies signatures, that each signer is known, and that the kernel is still measured.
	// It is for hosts that were accepted without these rules.
	Exemptions []Check `json:"exemptions,omitempty"`
}

// Needs describes the evidence that is required to evaluate a policy.
type Needs struct {
	// Digest is set if the PCR digest is needed. Every quote contains it. If Log is not set,
	// [FromDigest] is sufficient.
	Digest bool
	// Log is set if the PCR values and the event log are needed.
	Log bool
}

// Needs returns the evidence that a host must send. If both fields of the result are false, all
// checks are off and every state is accepted. The PCR values help to explain a rejection even if
// only the digest is needed.
func (p *Policy) Needs() Needs {
	needsLog := false
	for _, m := range []Mode{p.SecureBoot, p.SecureBootKeys, p.BootComponents} {
		needsLog = needsLog || m.effective() != Off
	}
	return Needs{Digest: needsLog || p.PCRValues.effective() != Off, Log: needsLog}
}

// EnforcesLog reports whether any check that reads the event log is in mode Enforce.
func (p *Policy) EnforcesLog() bool {
	return p.SecureBoot.effective() == Enforce || p.SecureBootKeys.effective() == Enforce || p.BootComponents.effective() == Enforce
}

func (p *Policy) modes() []string {
	return []string{
		string(p.PCRValues.effective()), string(p.SecureBoot.effective()),
		string(p.SecureBootKeys.effective()), string(p.BootComponents.effective()),
	}
}
