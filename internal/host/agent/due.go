// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"slices"
	"time"
)

// A Cause is why a certificate is renewed.
type Cause string

// The causes of an early renewal.
const (
	causeTPMChanged       Cause = "the certificates were renewed with another TPM: the disk was copied, or the board was replaced"
	causeDamaged          Cause = "installed files are damaged"
	causeConfigChanged    Cause = "the configuration has changed"
	causeTrustChanged     Cause = "the CAs have changed"
	causeStaleService     Cause = "services run with older certificates than the installed ones"
	causeNewNames         Cause = "the PKI role has more names than the certificate"
	causeWrongCertificate Cause = "a service presents another certificate than the installed one"
)

// The regular causes.
const (
	CauseCommand       Cause = "a command asks for it"
	causeSchedule      Cause = "its time has come, or it is not installed"
	causeInterrupted   Cause = "its installation was interrupted"
	causeServerRequest Cause = "the server asks for a login"
	causeSharedLogin   Cause = "it shares the login of the others"
)

func (c Cause) isEarly() bool {
	return !slices.Contains([]Cause{CauseCommand, causeSchedule, causeInterrupted, causeServerRequest, causeSharedLogin}, c)
}

// A Reason is a certificate to renew, and why.
type Reason struct {
	Cause       Cause
	Certificate string
}

// A Plan is the next renewal.
type Plan struct {
	At      time.Time
	Reasons []Reason
}

// desiredState is what the certificates of a host should be made from.
type desiredState struct {
	configFingerprint string               // its fingerprint
	akName            string               // of the present TPM; "" if it cannot be asked
	names             map[string]roleNames // by certificate
}

// How long a reason waits.
const (
	minRepeatInterval     = time.Hour       // if a renewal did not end it: each one restarts services
	settleTime            = 2 * time.Minute // for a service to present its certificate: at boot it starts after us
	reloadRecheckInterval = time.Minute     // for a reload command, again and again
)

// planRenewal returns when the next renewal is due, and its reasons. It is pure.
func planRenewal(desired desiredState, s *State, now time.Time) (next Plan) {
	if len(s.Certificates) == 0 { // the host has only secrets
		return Plan{At: s.NextRenewal}
	}
	h := s.history
	retrying := slices.ContainsFunc(s.Certificates, func(c Certificate) bool { return h.needsRetry[c.Name] })
	for _, c := range s.Certificates {
		earliest, applied := latest(now, s.HeldUntil), h.applied[c.Name]
		if c.reloading || c.installing {
			earliest = latest(earliest, now.Add(reloadRecheckInterval))
		}
		repeatAt := func(cause Cause) time.Time { return h.lastRenewed[Reason{cause, c.Name}].Add(minRepeatInterval) }
		for _, rule := range []struct {
			cause   Cause
			applies bool
			at      time.Time
		}{
			{causeTPMChanged, applied.AK != "" && desired.akName != "" && applied.AK != desired.akName, repeatAt(causeTPMChanged)},
			{causeDamaged, c.damaged, repeatAt(causeDamaged)},
			{causeConfigChanged, applied.Configuration != desired.configFingerprint, now},
			{causeTrustChanged, c.trustChanged, repeatAt(causeTrustChanged)},
			{causeStaleService, c.serviceStale, repeatAt(causeStaleService)},
			{causeNewNames, desired.names[c.Name].anyMissingFrom(c.Leaf), repeatAt(causeNewNames)},
			{causeWrongCertificate, c.wrongCertServed, latest(repeatAt(causeWrongCertificate), h.unservedSince[c.Name].Add(settleTime))},
			{causeInterrupted, c.interrupted, now},
			{causeServerRequest, !h.renewBy.IsZero() && (!retrying || h.needsRetry[c.Name]), h.renewBy},
			{causeSchedule, true, s.scheduledRenewal(c)},
		} {
			if rule.applies {
				next.addIfEarliest(Reason{rule.cause, c.Name}, latest(rule.at, earliest))
			}
		}
	}
	return next.withSharedLogin(s)
}

// scheduledRenewal returns when a certificate is due by its age. If this host's clock is far ahead, even
// a new certificate looks due. It is then renewed once an hour, or when it is due by OpenBao's clock.
func (s *State) scheduledRenewal(c Certificate) time.Time {
	if !s.Clock.Wrong() || s.Clock.Offset > 0 {
		return c.RenewAt
	}
	byServerClock := c.RenewAt.Add(-s.Clock.Offset)
	if hourly := s.LastSuccess.Add(minRepeatInterval); hourly.Before(byServerClock) {
		return latest(c.RenewAt, hourly)
	}
	return byServerClock
}

// addIfEarliest keeps the reasons that are due first.
func (p *Plan) addIfEarliest(r Reason, at time.Time) {
	if p.Reasons == nil || at.Before(p.At) {
		*p = Plan{At: at}
	}
	if at.Equal(p.At) {
		p.Reasons = append(p.Reasons, r)
	}
}

// withSharedLogin adds the certificates that share the login. A regular renewal takes all. An early or
// repeated one only takes those that were left out, so that it restarts no other service.
func (p Plan) withSharedLogin(s *State) Plan {
	_, early := p.Early()
	regular := slices.ContainsFunc(p.Reasons, func(r Reason) bool {
		return !slices.Contains(early, r.Certificate) && !s.history.needsRetry[r.Certificate]
	})
	for _, c := range s.Certificates {
		if (regular || s.history.needsRetry[c.Name]) && !includesCertificate(p.Reasons, c.Name) {
			p.Reasons = append(p.Reasons, Reason{causeSharedLogin, c.Name})
		}
	}
	return p
}

// Early returns the certificates that are renewed before their time, and the first cause of that.
func (p Plan) Early() (first Cause, certificates []string) {
	for _, r := range p.Reasons {
		if r.Cause.isEarly() {
			first, certificates = cmp.Or(first, r.Cause), append(certificates, r.Certificate)
		}
	}
	return first, slices.Compact(certificates)
}

// latest compares by the wall clock, which goes on while the machine sleeps.
func latest(a, b time.Time) time.Time {
	return slices.MaxFunc([]time.Time{a.Round(0), b.Round(0)}, time.Time.Compare)
}
