// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Violation is a policy violation that the verifier has proven with a valid quote.
type Violation struct {
	Reason string    `json:"reason"`      // the verifier's reason
	At     time.Time `json:"at,omitzero"` // when it was reported; zero if an earlier auth method stored it

	Files *ViolatingFiles `json:"files,omitempty"` // nil unless the controller has found them in the host's IMA log
}

// ViolatingFiles names the entries of a host's IMA log that its runtime policy lacks. No quote authenticates that
// log, so the host may have hidden or invented entries.
type ViolatingFiles struct {
	Names []string `json:"names"` // the first of Count; escape them for display
	Count int      `json:"count"`
}

// Limits of [ViolatingFiles].
const (
	maxViolatingFiles = 3
	maxFileNameLength = 200
)

// NewViolatingFiles shortens the names to the limits of a report. It returns nil if there are none.
func NewViolatingFiles(names []string) *ViolatingFiles {
	if len(names) == 0 {
		return nil
	}
	return &ViolatingFiles{Names: firstPaths(names, maxViolatingFiles, maxFileNameLength), Count: len(names)}
}

// Describe returns a phrase that follows the name of the host.
func (f *ViolatingFiles) Describe() string {
	var quoted []string
	for _, name := range f.Names {
		quoted = append(quoted, strconv.QuoteToASCII(name))
	}
	text := "claims to have run " + strings.Join(quoted, ", ")
	if more := f.Count - len(f.Names); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

func (f *ViolatingFiles) isValid() bool {
	isTooLong := func(name string) bool { return len(name) > maxFileNameLength }
	return len(f.Names) > 0 && len(f.Names) <= min(f.Count, maxViolatingFiles) && !slices.ContainsFunc(f.Names, isTooLong)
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
