// SPDX-License-Identifier: Apache-2.0

package keylimestate

import "time"

// Violation is a policy violation that the verifier has proven with a valid quote.
type Violation struct {
	Reason string    `json:"reason"`      // the verifier's reason
	At     time.Time `json:"at,omitzero"` // when it was reported; zero if an earlier auth method stored it
}

// ProvenViolation returns the host's violation, or nil. An earlier auth method stored a violation
// only in the status.
func (r Record) ProvenViolation() *Violation {
	if r.Violation == nil && r.Status.Violation {
		return &Violation{Reason: r.Status.Reason}
	}
	return r.Violation
}

// OpenViolation is like [Record.ProvenViolation], but returns nil if an operator has requested a
// reset. Such a request is always later than the violation, because a new violation cancels it.
func (r Record) OpenViolation() *Violation {
	if r.Settings != nil && r.Settings.Reset {
		return nil
	}
	return r.ProvenViolation()
}

// HasFailed reports whether the host has a violation or has failed attestation, even if the verifier's record
// of the failure is gone. Only a reset clears either.
func (r Record) HasFailed() bool {
	return r.Status.State == Failing || r.Status.Failing || r.ProvenViolation() != nil
}
