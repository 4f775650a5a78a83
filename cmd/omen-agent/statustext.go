// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
)

// statusText prints the status, the most urgent first.
func statusText(p page, s *agent.Status, now time.Time) {
	p.level(s.Level)
	for _, a := range s.Alarms {
		p.row("", alarmText(a))
	}
	if s.Host != "" {
		p.row("host", s.Host)
	}
	if s.Generation >= 0 {
		p.row("generation", strconv.Itoa(s.Generation))
	}
	if s.Unproven {
		p.row("NOT PROVEN", "the installation was interrupted; run omen-agent renew or omen-agent rollback --certificate NAME")
	}
	for _, r := range s.Reloading {
		p.row("reloading", reloadingText(r, now))
	}
	for _, d := range s.Doubts {
		p.row("not proven", doubtText(d)...)
	}
	for _, d := range s.Damage {
		p.row("CHANGED", d.String()+" by somebody else")
	}
	for _, c := range s.Certificates {
		certificateText(p, c, now)
	}
	secretsText(p, s.Secrets)
	authoritiesText(p, s, now)
	for _, root := range s.SystemRoots {
		p.row("trusted", root.Name+" in the system trust store", "for "+cmp.Or(strings.Join(root.Domains, ", "), "any name"), root.File)
	}
	readersText(p, s.NoTPMKeys)
	renewalText(p, s, now)
	sinksText(p, s.Sinks, now)
	for _, remark := range s.Remarks {
		p.row("remark", remark)
	}
	failureText(p, s)
}

func reloadingText(r agent.Reloading, now time.Time) string {
	if r.Ended {
		return fmt.Sprintf("%s: %s has ended; omen-agent.service checks the new certificate within minutes, or run omen-agent renew", r.Certificate, r.Command)
	}
	return fmt.Sprintf("%s: %s has been running for %s; the new certificate is checked when it has ended", r.Certificate, r.Command, alarm.Span(now.Sub(r.Since)))
}

// doubtText keeps the lines of a remedy apart: they are copied into a program's configuration.
func doubtText(d install.Doubt) []string {
	if d.Remedy == "" {
		return []string{d.Certificate + ": " + d.Reason}
	}
	return strings.Split(d.Certificate+": "+d.Reason+"; "+d.Remedy, "\n")
}

func alarmText(a agent.Alarm) string {
	if a.Certificate == "" {
		return a.Reason
	}
	return a.Certificate + ": " + a.Reason
}

func certificateText(p page, c agent.Certificate, now time.Time) {
	if c.Serial == "" {
		p.row("certificate", c.Name+" for "+c.Service, "not installed")
		return
	}
	p.row("certificate", c.Name+" for "+c.Service, fmt.Sprintf("until %s, %s", when(c.NotAfter), c.Left(now)), "serial "+c.Serial)
	keyText(p, c.Name, c.Key)
}

// authoritiesText names the CAs behind the certificates, each once.
func authoritiesText(p page, s *agent.Status, now time.Time) {
	var told []trust.Authority
	for _, c := range s.Certificates {
		for _, ca := range s.Authorities[c.Name] {
			if !slices.Contains(told, ca) {
				told = append(told, ca)
				p.row("CA", fmt.Sprintf("%s until %s, %s left", ca.Name, ca.NotAfter.Local().Format(time.DateOnly), alarm.Span(max(0, ca.NotAfter.Sub(now)))))
			}
		}
	}
}

func renewalText(p page, s *agent.Status, now time.Time) {
	p.row("last renewal", when(s.LastSuccess))
	next := "now"
	if due := s.Due(); due.After(now) {
		next = fmt.Sprintf("%s, in %s", when(due), alarm.Span(due.Sub(now)))
	}
	p.row("next renewal", next)
	if s.HeldUntil.After(now) {
		p.row("held back", fmt.Sprintf("until %s, for %s: the service did not present a new certificate. To renew now: omen-agent renew", when(s.HeldUntil), alarm.Span(s.HeldUntil.Sub(now))))
	}
	if s.Clock.Wrong() {
		p.row("clock", fmt.Sprintf("%s, seen %s: correct one of the clocks", s.Clock, when(s.Clock.At)))
	}
}

func failureText(p page, s *agent.Status) {
	if s.Failure == nil {
		return
	}
	p.row("last attempt", fmt.Sprintf("%s failed: %s", when(s.LastAttempt), s.Failure.Message))
	if s.Failure.Remedy != "" {
		p.row("remedy", strings.TrimSuffix(s.Failure.Remedy, "."))
	}
}
