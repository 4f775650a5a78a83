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

// printStatus prints the output of "omen-agent status", with the most urgent information first.
func printStatus(writer columnWriter, s *agent.Status, now time.Time) {
	writer.writeLevel(s.Level)
	printAlarms(writer, s, now)
	if s.Host != "" {
		writer.writeRow("host", s.Host)
	}
	if s.Generation >= 0 {
		writer.writeRow("generation", strconv.Itoa(s.Generation))
	}
	if s.Interrupted {
		writer.writeRow("NOT VERIFIED", "the installation was interrupted. Run \"omen-agent renew\" or \"omen-agent rollback --certificate NAME\"")
	}
	for _, r := range s.Reloading {
		writer.writeRow("reloading", formatReloadInProgress(r, now))
	}
	for _, d := range s.Unverified {
		writer.writeRow("not verified", unverifiedLines(d)...)
	}
	for _, d := range s.Damage {
		writer.writeRow("CHANGED", d.String()+" outside omen-agent")
	}
	for _, c := range s.Certificates {
		printCertificate(writer, c, now)
	}
	printSecrets(writer, s.Secrets)
	printCAs(writer, s, now)
	for _, root := range s.SystemRoots {
		writer.writeRow("trusted", root.Name+" in the system trust store", "valid for "+cmp.Or(strings.Join(root.Domains, ", "), "any name"), root.File)
	}
	printRenewalTimes(writer, s, now)
	printSinks(writer, s.Sinks, now)
	for _, warningText := range s.Warnings {
		writer.writeRow("warning", warningText)
	}
}

// printAlarms prints the causes with their hints, and then the other alarms by urgency.
func printAlarms(writer columnWriter, s *agent.Status, now time.Time) {
	causes, effects := s.CausesAndEffects(now)
	label := ""
	for _, a := range causes {
		writer.writeRow("", formatAlarm(a))
		label = "alarms"
	}
	if s.Restriction != "" {
		writer.writeRow("hint", agent.RestrictionHint)
	}
	if s.Failure != nil && !s.IsFailureRestriction() {
		printLastFailure(writer, s)
		label = "alarms"
	}
	for _, a := range effects {
		writer.writeRow(label, formatAlarm(a))
		label = ""
	}
}

func formatReloadInProgress(r agent.Reloading, now time.Time) string {
	if r.Ended {
		return fmt.Sprintf("%s: %s has finished. omen-agent.service verifies the new certificate within minutes, or run \"omen-agent renew\"", r.Certificate, r.Command)
	}
	return fmt.Sprintf("%s: %s has been running for %s. The new certificate will be verified when it finishes", r.Certificate, r.Command, alarm.FormatDuration(now.Sub(r.Since)))
}

// unverifiedLines returns the reason and hint for an unverified certificate. It preserves the
// hint's line breaks, because operators copy those lines into a program's configuration.
func unverifiedLines(cert install.UnverifiedCertificate) []string {
	if cert.Remedy == "" {
		return []string{cert.Certificate + ": " + cert.Reason}
	}
	return strings.Split(cert.Certificate+": "+cert.Reason+"; "+cert.Remedy, "\n")
}

func formatAlarm(a agent.Alarm) string {
	if a.Certificate == "" {
		return a.Reason
	}
	return a.Certificate + ": " + a.Reason
}

func printCertificate(writer columnWriter, c agent.Certificate, now time.Time) {
	if c.Serial == "" {
		writer.writeRow("certificate", certificateTitle(c.Name, c.Service), "not installed")
		return
	}
	writer.writeRow("certificate", certificateTitle(c.Name, c.Service), fmt.Sprintf("expires %s, %s", formatTime(c.NotAfter), c.DescribeExpiry(now)), "serial "+c.Serial)
	if c.Observed != "" {
		writer.writeRow("", c.Observed.Label())
	}
	printKeyStatus(writer, c.Key)
}

// printCAs prints each distinct CA in the certificates' chains.
func printCAs(writer columnWriter, s *agent.Status, now time.Time) {
	var printedCAs []trust.Authority
	for _, c := range s.Certificates {
		for _, ca := range s.Authorities[c.Name] {
			if !slices.Contains(printedCAs, ca) {
				printedCAs = append(printedCAs, ca)
				writer.writeRow("CA", fmt.Sprintf("%s, expires %s, %s left", ca.Name, formatTime(ca.NotAfter), alarm.FormatDuration(max(0, ca.NotAfter.Sub(now)))))
			}
		}
	}
}

func printRenewalTimes(writer columnWriter, s *agent.Status, now time.Time) {
	writer.writeRow("last renewal", formatTime(s.LastSuccess))
	next := "now"
	if due := s.Due(); due.After(now) {
		next = fmt.Sprintf("%s, in %s", formatTime(due), alarm.FormatDuration(due.Sub(now)))
	}
	writer.writeRow("next renewal", next)
	if s.CooldownUntil.After(now) {
		writer.writeRow("paused", fmt.Sprintf("until %s (%s from now), because a service did not use its new certificate. To renew now: omen-agent renew", formatTime(s.CooldownUntil), alarm.FormatDuration(s.CooldownUntil.Sub(now))))
	}
	if s.Clock.IsSkewed() {
		writer.writeRow("clock", fmt.Sprintf("%s (measured %s). Correct the clock that is wrong", s.Clock, formatTime(s.Clock.At)))
	}
}

func printLastFailure(writer columnWriter, s *agent.Status) {
	writer.writeRow("last attempt", fmt.Sprintf("%s failed: %s", formatTime(s.LastAttempt), s.Failure.Message))
	if s.Failure.Hint != "" && !s.Failure.Restricted { // the hint for a restriction applies only while that lasts
		writer.writeRow("hint", strings.TrimSuffix(s.Failure.Hint, "."))
	}
}

// certificateTitle names a certificate and its service, or its directory if it has no service.
func certificateTitle(name, service string) string {
	if dir, ok := strings.CutPrefix(service, "what reads "); ok { // the released JSON value
		return name + " in " + dir
	}
	return name + " for " + service
}
