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
	causeTPM           Cause = "the certificates were renewed with another TPM: the disk was copied, or the board was replaced"
	causeDamaged       Cause = "installed files are damaged"
	causeConfiguration Cause = "the configuration has changed"
	causeTrust         Cause = "the CAs have changed"
	causeStale         Cause = "services run with older certificates than the installed ones"
	causeNames         Cause = "the PKI role has more names than the certificate"
	causeStranger      Cause = "a service presents another certificate than the installed one"
)

// The regular causes.
const (
	CauseCommand  Cause = "a command asks for it"
	causeTime     Cause = "its time has come, or it is not installed"
	causeUnproven Cause = "its installation was interrupted"
	causeServer   Cause = "the server asks for a login"
	causeTogether Cause = "it shares the login of the others"
)

func (c Cause) early() bool {
	return !slices.Contains([]Cause{CauseCommand, causeTime, causeUnproven, causeServer, causeTogether}, c)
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

// wanted is what the certificates of a host should be made from.
type wanted struct {
	configuration string               // its fingerprint
	ak            string               // of the present TPM; "" if it cannot be asked
	names         map[string]roleNames // by certificate
}

// How long a reason waits.
const (
	repeatAfter = time.Hour       // if a renewal did not end it: each one restarts services
	settleTime  = 2 * time.Minute // for a service to present its certificate: at boot it starts after us
	reloadTime  = time.Minute     // for a reload command, again and again
)

// due returns when the next renewal is due, and its reasons. It is pure.
func due(w wanted, s *State, now time.Time) (next Plan) {
	if len(s.Certificates) == 0 { // the host has only secrets
		return Plan{At: s.NextRenewal}
	}
	h := s.history
	retry := slices.ContainsFunc(s.Certificates, func(c Certificate) bool { return h.leftOut[c.Name] })
	for _, c := range s.Certificates {
		earliest, from := latest(now, s.HeldUntil), h.basis[c.Name]
		if c.reloading || c.installing {
			earliest = latest(earliest, now.Add(reloadTime))
		}
		again := func(cause Cause) time.Time { return h.renewed[Reason{cause, c.Name}].Add(repeatAfter) }
		for _, rule := range []struct {
			cause   Cause
			applies bool
			at      time.Time
		}{
			{causeTPM, from.AK != "" && w.ak != "" && from.AK != w.ak, again(causeTPM)},
			{causeDamaged, c.damaged, again(causeDamaged)},
			{causeConfiguration, from.Configuration != w.configuration, now},
			{causeTrust, c.otherTrust, again(causeTrust)},
			{causeStale, c.stale, again(causeStale)},
			{causeNames, w.names[c.Name].exceed(c.Leaf), again(causeNames)},
			{causeStranger, c.stranger, latest(again(causeStranger), h.unserved[c.Name].Add(settleTime))},
			{causeUnproven, c.unproven, now},
			{causeServer, !h.renewBy.IsZero() && (!retry || h.leftOut[c.Name]), h.renewBy},
			{causeTime, true, s.regularRenewal(c)},
		} {
			if rule.applies {
				next.consider(Reason{rule.cause, c.Name}, latest(rule.at, earliest))
			}
		}
	}
	return next.withOthers(s)
}

// regularRenewal returns when a certificate is due by its age. If this host's clock is far ahead, even
// a new certificate looks due. It is then renewed once an hour, or when it is due by OpenBao's clock.
func (s *State) regularRenewal(c Certificate) time.Time {
	if !s.Clock.Wrong() || s.Clock.Offset > 0 {
		return c.RenewAt
	}
	byServer := c.RenewAt.Add(-s.Clock.Offset)
	if hourly := s.LastSuccess.Add(repeatAfter); hourly.Before(byServer) {
		return latest(c.RenewAt, hourly)
	}
	return byServer
}

// consider keeps the reasons that are due first.
func (p *Plan) consider(r Reason, at time.Time) {
	if p.Reasons == nil || at.Before(p.At) {
		*p = Plan{At: at}
	}
	if at.Equal(p.At) {
		p.Reasons = append(p.Reasons, r)
	}
}

// withOthers adds the certificates that share the login. A regular renewal takes all. An early or
// repeated one only takes those that were left out, so that it restarts no other service.
func (p Plan) withOthers(s *State) Plan {
	_, early := p.Early()
	regular := slices.ContainsFunc(p.Reasons, func(r Reason) bool {
		return !slices.Contains(early, r.Certificate) && !s.history.leftOut[r.Certificate]
	})
	for _, c := range s.Certificates {
		if (regular || s.history.leftOut[c.Name]) && !concerns(p.Reasons, c.Name) {
			p.Reasons = append(p.Reasons, Reason{causeTogether, c.Name})
		}
	}
	return p
}

// Early returns the certificates that are renewed before their time, and the first cause of that.
func (p Plan) Early() (first Cause, certificates []string) {
	for _, r := range p.Reasons {
		if r.Cause.early() {
			first, certificates = cmp.Or(first, r.Cause), append(certificates, r.Certificate)
		}
	}
	return first, slices.Compact(certificates)
}

// latest compares by the wall clock, which goes on while the machine sleeps.
func latest(a, b time.Time) time.Time {
	return slices.MaxFunc([]time.Time{a.Round(0), b.Round(0)}, time.Time.Compare)
}
