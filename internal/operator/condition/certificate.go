// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"cmp"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/pkirole"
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
}

// OfCertificate returns whether a certificate is valid, and then whether it is in use. The host's
// report r may be nil.
func OfCertificate(c Certificate, r *report.Report, now time.Time) (codes []Code) {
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
	if !c.Exists || c.State != report.NotServed {
		return codes
	}
	_, hasStopped := r.Alarm(alarm.KindStopped)
	_, hasFault := r.Alarm(alarm.KindNotServed)
	if hasStopped && !hasFault {
		return append(codes, Stopped)
	}
	return append(codes, NotServed)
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
