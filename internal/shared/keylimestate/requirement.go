// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// UnattestedPolicy is the only policy that the auth method gives to the token of a restricted host.
	UnattestedPolicy = "omen-unattested"

	// RestrictionMetadata is the key in a token's metadata that marks a restricted host. Its value
	// is the result of [Record.WhyUnattested].
	RestrictionMetadata = "unattested"

	// MaxUnattestedHosts is the threshold of an outage. The clock stops while more hosts than this
	// number, and more than half of the counted hosts, are unattested.
	MaxUnattestedHosts = 3
)

// RequirementPath returns the API path of a host's [Requirement], given the mount path of the auth
// method.
func RequirementPath(mount, host string) string {
	return mount + "/host/" + host + "/require-attestation"
}

// Requirement limits how long a host keeps its permissions while Keylime does not attest it.
type Requirement struct {
	Limit int64  `json:"limit"` // in seconds
	Role  string `json:"role"`  // the only role that a restricted host may log in with
}

// Duration returns the limit.
func (r Requirement) Duration() time.Duration { return time.Duration(r.Limit) * time.Second }

// RequirementStatus is a host's [Requirement], together with its current lapse and restriction.
type RequirementStatus struct {
	Requirement
	Cause      string `json:"cause,omitempty"`     // see [Record.WhyUnattested]; empty while the host is attested
	Remaining  int64  `json:"remaining,omitempty"` // seconds on the clock until the restriction; set only with Cause
	Restricted bool   `json:"restricted,omitempty"`
}

// IsRestricted reports whether the host gets only [UnattestedPolicy]. s may be nil.
func (s *RequirementStatus) IsRestricted() bool { return s != nil && s.Restricted }

// ClockStatus describes the clock that measures how long hosts have been unattested. It runs only
// while the controller's polls succeed.
type ClockStatus struct {
	// Stopped is set while so many hosts are unattested that a common cause is likely.
	Stopped    bool `json:"stopped,omitempty"`
	Unattested int  `json:"unattested,omitempty"` // set only with Stopped
	Hosts      int  `json:"hosts,omitempty"`      // set only with Stopped

	// Names lists the first of the hosts that Unattested counts.
	Names []string `json:"names,omitempty"`
}

// StoppedClockHint is the advice for a stopped clock.
const StoppedClockHint = `Look for a common cause, such as a wrong policy. If a machine was put away, run "omen quarantine NAME", and "omen enable NAME" before it returns.`

// Describe returns a sentence, without a full stop, that says which hosts have stopped the clock.
func (s *ClockStatus) Describe() string {
	names := strings.Join(s.Names, ", ")
	switch more := s.Unattested - len(s.Names); {
	case names == "":
	case more > 0:
		names = fmt.Sprintf(" (%s and %d more)", names, more)
	default:
		names = " (" + names + ")"
	}
	return fmt.Sprintf("%d of %d hosts are unattested%s, so the clock of require_attestation has stopped, and no further host is restricted", s.Unattested, s.Hosts, names)
}

// IsStopped reports whether too many hosts are unattested. s may be nil.
func (s *ClockStatus) IsStopped() bool { return s != nil && s.Stopped }

// Results of [Record.WhyUnattested] that are not a [State].
const (
	UnattestedViolation   = "violation"
	UnattestedNoPrograms  = "no-programs"
	UnattestedOldSettings = "old-settings"
)

// causesOutsideHost are the reasons for which new settings wait through no fault of the host.
var causesOutsideHost = []Cause{"", CauseNoPolicy, CauseOldVerifier, CauseRollout}

// WhyUnattested returns "" if the host counts as attested for a [Requirement]. Otherwise it returns
// the host's state or one of the constants above. No state that a host can bring about is an excuse.
func (r Record) WhyUnattested() string {
	switch s := r.Status; {
	case r.ProvenViolation() != nil:
		return UnattestedViolation
	case s.State == "":
		return string(Pending)
	case s.State != Attested:
		return string(s.State)
	case s.IMA == IMANoPrograms:
		return UnattestedNoPrograms
	case r.NeedsAdd() && (s.Unregistered || !slices.Contains(causesOutsideHost, s.Cause)):
		return UnattestedOldSettings
	}
	return ""
}

// DescribeUnattested turns a result of [Record.WhyUnattested] into a phrase.
func DescribeUnattested(cause string) string {
	switch cause {
	case UnattestedViolation:
		return "it has violated its Keylime policy"
	case UnattestedNoPrograms:
		return "its IMA log lists no programs"
	case UnattestedOldSettings:
		return "its Keylime agent cannot be given its new settings"
	}
	return "its Keylime state is " + cause
}
