// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"slices"
	"time"

	"funlab.casa/omen/internal/shared/alarm"
)

// A Cause explains why a certificate is renewed.
type Cause string

// Causes of an early renewal.
const (
	causeTPMChanged       Cause = "the TPM has changed since the last renewal, so the disk was copied or the motherboard was replaced"
	causeDamaged          Cause = "installed files are damaged"
	causeRevoked          Cause = "the certificate was revoked"
	causeConfigChanged    Cause = "the configuration has changed"
	causeJoin             Cause = "a join has changed the certificate"
	causeTrustChanged     Cause = "the CAs have changed"
	causeStaleService     Cause = "a service still uses an older certificate than the installed one"
	causeNewNames         Cause = "the PKI role has more names than the certificate"
	causeWrongCertificate Cause = "a service presents a different certificate from the installed one"
)

// Causes of a regular renewal.
const (
	CauseCommand       Cause = "the renewal was requested on the command line"
	causeSchedule      Cause = "the certificate is due for renewal or is not installed"
	causeInterrupted   Cause = "its installation was interrupted"
	causeServerRequest Cause = "OpenBao requested a new login"
	causeSharedLogin   Cause = "other certificates are being renewed at the same time"
)

func (c Cause) isEarly() bool {
	return !slices.Contains([]Cause{CauseCommand, causeSchedule, causeInterrupted, causeServerRequest, causeSharedLogin}, c)
}

// A Reason pairs a certificate with the cause of its renewal.
type Reason struct {
	Cause       Cause
	Certificate string
}

// A Plan says when the next renewal is due, and why.
type Plan struct {
	At      time.Time
	Reasons []Reason
	// Slack is the longest safe delay for a renewal that is already due. It is 0 if the renewal is urgent.
	Slack time.Duration
}

// desiredState holds the inputs that the installed certificates should match.
type desiredState struct {
	configFingerprint string               // fingerprint of the current configuration
	akName            string               // name of the current TPM's AK; "" if the TPM is unavailable
	names             map[string]roleNames // keyed by certificate name
}

// Delays before a cause leads to a renewal.
const (
	// minRepeatInterval is the minimum time between two renewals for the same unresolved cause. It
	// exists because each renewal restarts services.
	minRepeatInterval = time.Hour
	// settleTime is the time that a service gets to present its certificate. The delay is needed at
	// boot, when services start after the agent.
	settleTime = 2 * time.Minute
	// reloadRecheckInterval is the time by which each reconcile pass postpones a renewal while a
	// reload command is running.
	reloadRecheckInterval = time.Minute
)

// planRenewal returns the time and the reasons of the next renewal. It is a pure function.
func planRenewal(desired desiredState, s *State, now time.Time) (next Plan) {
	if len(s.Certificates) == 0 { // no certificates, as on a host with only secrets
		return Plan{At: s.NextRenewal}
	}
	h := s.history
	retrying := slices.ContainsFunc(s.Certificates, func(c Certificate) bool { return h.needsRetry[c.Name] })
	for _, c := range s.Certificates {
		earliest := latest(now, s.CooldownUntil)
		applied := h.appliedConfigs[c.Name]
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
			{causeRevoked, c.revoked, now},
			{causeConfigChanged, applied.Configuration != desired.configFingerprint, now},
			{causeTrustChanged, c.trustChanged, repeatAt(causeTrustChanged)},
			{causeStaleService, c.serviceStale, repeatAt(causeStaleService)},
			{causeNewNames, desired.names[c.Name].anyMissingFrom(c.Leaf), repeatAt(causeNewNames)},
			{causeWrongCertificate, c.wrongCertServed, latest(repeatAt(causeWrongCertificate), h.probeFailingSince[c.Name].Add(settleTime))},
			{causeInterrupted, c.interrupted, now},
			{causeServerRequest, !h.renewBy.IsZero() && (!retrying || h.needsRetry[c.Name]), h.renewBy},
			{causeSchedule, true, s.scheduledRenewal(c)},
		} {
			if rule.applies {
				next.addIfEarliest(Reason{rule.cause, c.Name}, latest(rule.at, earliest))
			}
		}
	}
	next.Slack = next.slack(s, now)
	return next.withSharedLogin(s)
}

// slack returns half the time until the first expiry warning, if p is due only because of the age of
// certificates that are all intact. The other half is left for retries.
func (p Plan) slack(s *State, now time.Time) time.Duration {
	hasOtherCause := slices.ContainsFunc(p.Reasons, func(r Reason) bool { return r.Cause != causeSchedule })
	if p.At.After(now) || hasOtherCause || s.Err != nil || !s.Usable(now) {
		return 0
	}
	var margins []time.Duration
	for _, c := range s.Certificates {
		if c.damaged || c.RenewAt.IsZero() { // a root that was replaced has no renewal time
			return 0
		}
		// An old root can be past its warning without being due.
		urgentAt := latest(alarm.WarningTime(c.NotBefore, c.NotAfter), c.RenewAt)
		margins = append(margins, urgentAt.Sub(now))
	}
	return max(slices.Min(margins)/2, 0)
}

// scheduledRenewal returns when a certificate is due because of its age.
//
// If this host's clock is far ahead, even a new certificate appears to be due. In that case, the
// renewal waits until an hour after the last success, or until the certificate is due by OpenBao's
// clock, whichever comes first.
func (s *State) scheduledRenewal(c Certificate) time.Time {
	if !s.Clock.IsSkewed() || s.Clock.Offset > 0 {
		return c.RenewAt
	}
	dueByServerClock := c.RenewAt.Add(-s.Clock.Offset)
	if earliestRepeat := s.LastSuccess.Add(minRepeatInterval); earliestRepeat.Before(dueByServerClock) {
		return latest(c.RenewAt, earliestRepeat)
	}
	return dueByServerClock
}

// addIfEarliest adds r to the plan if r is due no later than the plan. If r is due earlier, it
// replaces all existing reasons.
func (p *Plan) addIfEarliest(r Reason, at time.Time) {
	if p.Reasons == nil || at.Before(p.At) {
		*p = Plan{At: at}
	}
	if at.Equal(p.At) {
		p.Reasons = append(p.Reasons, r)
	}
}

// withSharedLogin returns p with the other certificates that should be renewed at the same time. A
// regular renewal includes all certificates. An early renewal or a retry adds only the certificates
// that are waiting for a retry, to avoid restarting other services.
func (p Plan) withSharedLogin(s *State) Plan {
	_, early := p.EarlyRenewals()
	hasRegularReason := slices.ContainsFunc(p.Reasons, func(r Reason) bool {
		return !slices.Contains(early, r.Certificate) && !s.history.needsRetry[r.Certificate]
	})
	for _, c := range s.Certificates {
		if (hasRegularReason || s.history.needsRetry[c.Name]) && !includesCertificate(p.Reasons, c.Name) {
			p.Reasons = append(p.Reasons, Reason{causeSharedLogin, c.Name})
		}
	}
	return p
}

// EarlyRenewals returns the certificates that p renews ahead of schedule, and the cause of the
// first such renewal.
func (p Plan) EarlyRenewals() (first Cause, certificates []string) {
	for _, r := range p.Reasons {
		if r.Cause.isEarly() {
			first = cmp.Or(first, r.Cause)
			certificates = append(certificates, r.Certificate)
		}
	}
	return first, slices.Compact(certificates)
}

// latest returns the later of two times. It compares wall clock readings, because the monotonic
// clock stops while the machine is suspended.
func latest(a, b time.Time) time.Time {
	return slices.MaxFunc([]time.Time{a.Round(0), b.Round(0)}, time.Time.Compare)
}
