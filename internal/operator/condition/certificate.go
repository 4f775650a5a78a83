// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"cmp"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/report"
)

// Conditions of a certificate that a host should have.
const (
	Revoked    Code = "revoked"
	Unrecorded Code = "unrecorded"
	Missing    Code = "missing"
	Expired    Code = "expired"
	Expiring   Code = "expiring"
	NotServed  Code = "not-served"
	// Stopped is not a fault: the service was stopped on purpose.
	Stopped Code = "stopped"
)

// Certificate holds the facts about a certificate that a host should have.
type Certificate struct {
	Exists     bool
	Revoked    bool
	Unrecorded bool      // see [IsUnrecorded]
	NotAfter   time.Time // zero if unknown
	Lifetime   time.Duration
	State      report.State
	Observed   observed.State // see [ObservedState]
}

// OfCertificate returns whether a certificate is valid, and then whether it is in use.
func OfCertificate(c Certificate, now time.Time) (codes []Code) {
	switch remaining := c.NotAfter.Sub(now); {
	case c.Revoked:
		codes = append(codes, Revoked)
	case c.Unrecorded:
		codes = append(codes, Unrecorded)
	case !c.Exists:
		codes = append(codes, Missing)
	case c.NotAfter.IsZero():
	case remaining <= 0:
		codes = append(codes, Expired)
	case remaining <= c.Lifetime/10:
		codes = append(codes, Expiring)
	}
	switch {
	case !c.Exists:
	case c.Observed.IsFault():
		codes = append(codes, NotServed)
	case c.Observed == observed.Stopped && c.State == report.NotServed: // without a port, it may be an idle job
		codes = append(codes, Stopped)
	}
	return codes
}

// ObservedState returns the state that a host reports for a certificate. A stored report may
// have only [report.State], so the host's alarms must then tell a stopped service from a fault.
func ObservedState(c report.Certificate, r *report.Report) observed.State {
	_, hasStopped := r.Alarm(alarm.KindStopped)
	_, hasFault := r.Alarm(alarm.KindNotServed)
	switch {
	case c.Observed != "":
		return observed.State(c.Observed)
	case c.Serial == "":
		return ""
	case c.State == report.Served:
		return observed.InUse
	case c.State == report.NotAsked:
		return observed.Installed
	case hasStopped && !hasFault:
		return observed.Stopped
	}
	return observed.NotInUse
}

// IsUnrecorded reports whether it is unexpected that OpenBao lacks a certificate that a host reports.
// role is nil if the certificate's PKI role does not exist.
func IsUnrecorded(r *openbao.Report, serial string, role *pkirole.Role, now time.Time) bool {
	return (role == nil || !role.NoStore) && openbao.IsSerialNumber(serial) && r.CertificatesShouldBeStored(now)
}

// LatestExpiry bounds the expiry of a certificate that OpenBao does not store. The host cannot have
// requested it after its last token expired.
func LatestExpiry(h openbao.Host, lifetime time.Duration, now time.Time) time.Time {
	return cmp.Or(h.LastSeen, now).Add(openbao.MaxTokenTTL + lifetime)
}

// RenewsWhileRestricted reports whether a restricted host can renew a certificate. The conditions of its
// other certificates are consequences of the restriction, so no command lists them as faults.
func RenewsWhileRestricted(certificate string) bool { return certificate == "agent" }
