// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/x509util"
)

// Conditions of a host's record. Nothing current is known about a host that has one of them.
const (
	Blocked       Code = "blocked"
	NeverLoggedIn Code = "never-logged-in"
	Unreported    Code = "unreported"
)

// OfRecord returns "" for an active host that has reported.
func OfRecord(h openbao.Host) Code {
	switch {
	case h.IsBlocked():
		return Blocked
	case !h.HasLoggedIn():
		return NeverLoggedIn
	case h.Report == nil:
		return Unreported
	}
	return ""
}

// joinDue is the time after which the first login of an approved host is late.
const joinDue = 5 * time.Minute

// IsJoining reports whether a host has just been approved, so that a waiting join command may still log in.
func IsJoining(h openbao.Host, now time.Time) bool {
	if h.HasLoggedIn() || h.LastRefusal != nil {
		return false
	}
	return h.EnrolmentMethod == "pending" && now.Sub(h.Enrolled) < joinDue
}

// Conditions of the CAs with which a host verifies OpenBao.
const (
	ListenerCAMissing Code = "listener-ca-missing"
	ListenerCAExtra   Code = "listener-ca-extra"
)

// OfListenerCAs compares the join document that a host uses with the current document.
func OfListenerCAs(used, current *joindoc.Document) (found []Condition) {
	if used.ServerCA == current.ServerCA { // saves parsing the CAs for each host
		return nil
	}
	for _, ca := range x509util.Subtract(current.ServerCAs(), used.ServerCAs()) {
		found = append(found, Condition{Code: ListenerCAMissing, CA: ca})
	}
	for _, ca := range x509util.Subtract(used.ServerCAs(), current.ServerCAs()) {
		found = append(found, Condition{Code: ListenerCAExtra, CA: ca})
	}
	return found
}

// Conditions of a secret that a host should have.
const (
	SecretWithoutValue Code = "secret-without-value"
	SecretOnlyOnHost   Code = "secret-only-on-host"
	SecretUnusable     Code = "secret-unusable"
	SecretNotFetched   Code = "secret-not-fetched"
	SecretServiceFault Code = "secret-service-fault"
)

// OfSecret returns "" if nothing is known to be wrong. lacksValue is true if OpenBao is known to have
// neither a value for the host nor a shared value.
func OfSecret(s report.Secret, lacksValue bool) Code {
	switch {
	case s.OnlyCopyOf != "":
		return SecretOnlyOnHost
	case lacksValue:
		return SecretWithoutValue
	case s.State == report.SecretFailed:
		return SecretUnusable
	case s.State == report.SecretAbsent:
		return SecretNotFetched
	case observed.State(s.Observed).IsFault():
		return SecretServiceFault
	}
	return ""
}

// CheckInInterval returns the longest time between two check-ins of a host that sends reports.
func CheckInInterval(r *openbao.Report) time.Duration {
	if len(r.Secrets) > 0 {
		return report.SecretsCheckInInterval
	}
	return report.CheckInInterval
}

// IsSilent reports whether a host that sends reports has missed three check-ins.
func IsSilent(h openbao.Host, now time.Time) bool {
	return now.Sub(h.LastSeen) > 3*CheckInInterval(h.Report)
}

// NeedsAssessment reports whether a host's record suggests a finding of "omen status". Commands with
// another purpose assess only such hosts, because an assessment costs about as much as a plan.
func NeedsAssessment(h openbao.Host, now time.Time) bool {
	switch {
	case h.IsBlocked(): // every command shows that already
		return false
	case h.LastRefusal != nil, h.LoginKey.HasRefusal():
		return true
	case h.Report == nil:
		return false
	}
	return len(h.Report.Alarms) > 0 || IsSilent(h, now)
}
