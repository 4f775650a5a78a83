// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/alarm"
)

// AlarmKind is the category of an alarm.
type AlarmKind string

// The kinds of an [Alarm].
const (
	AlarmExpiry      AlarmKind = "expiry"        // a certificate is close to expiry
	AlarmMissing     AlarmKind = "not-installed" // a certificate is not installed
	AlarmKey         AlarmKind = "key"           // a sealed key is not available to its service
	AlarmInterrupted AlarmKind = "unproven"      // an installation was interrupted
	AlarmRenewal     AlarmKind = "renewal"       // renewals have failed, are in a cooldown, or are not running
	AlarmNotServed   AlarmKind = "served"        // a service does not present the installed certificate
	AlarmClock       AlarmKind = "clock"         // this host's clock differs from OpenBao's
	AlarmLockout     AlarmKind = "tpm-lockout"   // the TPM is in dictionary attack lockout

	AlarmCAExpiry       AlarmKind = "ca"     // a CA in a certificate's chain is close to expiry
	AlarmCRL            AlarmKind = "crl"    // a certificate revocation list has expired
	AlarmEntityPolicies AlarmKind = "entity" // the host gets extra policies from its OpenBao identity entity

	AlarmSetup   AlarmKind = "setup"    // a local check has found a problem
	AlarmCheckIn AlarmKind = "check-in" // the login of the last check-in failed
	AlarmRevoked AlarmKind = "revoked"  // an installed certificate was revoked
	AlarmStopped AlarmKind = "stopped"  // a service was stopped, which is not a fault

	AlarmSecret AlarmKind = "secret" // a secret cannot be fetched or used

	AlarmAttestation    AlarmKind = "attestation"     // Keylime has stopped attesting a host
	AlarmQuarantine     AlarmKind = "quarantine"      // a host has violated its Keylime policy
	AlarmLoginKey       AlarmKind = "login-key"       // the host has no login key
	AlarmRestriction    AlarmKind = "restriction"     // OpenBao restricts a host because Keylime does not attest it
	AlarmPackages       AlarmKind = "packages"        // the last installation of packages was refused, or their list cannot be sent
	AlarmVerifier       AlarmKind = "verifier"        // Keylime's verifier does not report attestation results
	AlarmDuplicateAgent AlarmKind = "duplicate-agent" // a host's TPM has registered a second Keylime agent
)

// AlarmKinds returns every kind of alarm that the agent can raise.
func AlarmKinds() []AlarmKind {
	return []AlarmKind{
		AlarmExpiry, AlarmMissing, AlarmKey, AlarmInterrupted, AlarmRenewal, AlarmNotServed, AlarmClock, AlarmLockout,
		AlarmCAExpiry, AlarmCRL, AlarmEntityPolicies, AlarmSecret, AlarmAttestation, AlarmQuarantine, AlarmVerifier, AlarmDuplicateAgent,
		AlarmSetup, AlarmCheckIn, AlarmRevoked, AlarmStopped, AlarmRestriction, AlarmLoginKey, AlarmPackages,
	}
}

// Alarm is a condition that needs an operator's attention.
type Alarm struct {
	Kind        AlarmKind   `json:"kind"`
	Level       alarm.Level `json:"level"`
	Certificate string      `json:"certificate,omitempty"`
	Reason      string      `json:"reason"`
}

// raiseAlarms raises the alarms that can be derived from the files on disk.
func (s *State) raiseAlarms() {
	if s.saved != nil && s.saved.readErr != nil {
		s.raise(AlarmRenewal, alarm.Warning, "", "cannot read the saved status, so earlier failures may not be shown: "+s.saved.readErr.Error())
	}
	s.raiseRestrictionAlarm()
	for _, entry := range s.Sets {
		s.raiseDamageAlarms(entry)
	}
	for _, c := range s.Certificates {
		s.raiseCertificateAlarms(c)
	}
	for _, entry := range s.Sets {
		for _, name := range entry.set.names() {
			if entry.NoFolder {
				s.raise(AlarmMissing, alarm.Warning, name, "its directory "+entry.Dir+` is missing; mount or restore it, or run "omen-agent renew"`)
			}
		}
	}
	for _, name := range s.Down {
		s.raise(AlarmNotServed, alarm.Critical, name, "its service did not start again after the new certificate was rolled back")
	}
	if s.Interrupted && len(s.Down) == 0 {
		s.raise(AlarmInterrupted, alarm.Warning, "", "an installation was interrupted")
	}
	if s.Failure != nil {
		s.AddAlarm(renewalAlarm(s.Status))
	}
	if s.Clock.IsSkewed() {
		s.raise(AlarmClock, alarm.Warning, "", s.Clock.String())
	}
	for _, path := range slices.Sorted(maps.Keys(s.ExpiredCRLs)) {
		s.raise(AlarmCRL, alarm.Info, "", fmt.Sprintf("the revocation list of %s expired %s ago, so clients that check it refuse every certificate. See \"Settings for each PKI mount\" in the manual (plugin/pki-roles.md)",
			path, alarm.FormatDuration(s.Time.Sub(s.ExpiredCRLs[path]))))
	}
	if len(s.EntityPolicies) > 0 {
		s.raise(AlarmEntityPolicies, alarm.Warning, "", EntityAlarmMessage(s.EntityPolicies))
	}
	for _, c := range s.Certificates {
		for _, ca := range s.Authorities[c.Name] {
			s.raise(AlarmCAExpiry, alarm.CALevel(ca.NotBefore, ca.NotAfter, s.Time, c.Config.TTL.Duration), "", ca.DescribeExpiry(s.Time))
		}
	}
}

// EntityAlarmMessage returns the alarm message for a host whose token inherits policies from its OpenBao
// identity entity. That happens if an operator has attached policies to the entity, or has merged
// the entity with another.
func EntityAlarmMessage(policies []string) string {
	return "this host gets extra policies from its identity entity in OpenBao: " + strings.Join(policies, ", ")
}

// AddAlarm adds an alarm and keeps the list sorted by urgency. It ignores duplicates and alarms
// without a level.
func (s *Status) AddAlarm(a Alarm) {
	isDuplicate := func(b Alarm) bool { return a.Certificate == b.Certificate && a.Reason == b.Reason }
	if a.Level > alarm.None && !slices.ContainsFunc(s.Alarms, isDuplicate) {
		s.Alarms = append(s.Alarms, a)
		if a.Kind != AlarmStopped {
			s.Level = max(s.Level, a.Level)
		}
		slices.SortStableFunc(s.Alarms, func(a, b Alarm) int { return cmp.Compare(b.Level, a.Level) })
	}
}

func (s *State) raise(kind AlarmKind, level alarm.Level, certificate, reason string) {
	s.AddAlarm(Alarm{kind, level, certificate, reason})
}

func (s *State) raiseCertificateAlarms(c Certificate) {
	if c.Serial == "" {
		s.raise(AlarmMissing, alarm.Warning, c.Name, "not installed")
		return
	}
	// Raise no info-level alarm for a root, because a root reaches that level years before it
	// expires. Roots are the only entries without a configured key.
	if level := alarm.CertificateLevel(c.NotBefore, c.NotAfter, s.Time); level > alarm.Info || c.Key.Configured != "" {
		reason := c.DescribeExpiry(s.Time)
		if s.Failure != nil && level > alarm.Info {
			reason += "; the last renewal failed: " + s.Failure.Message
		}
		s.raise(AlarmExpiry, level, c.Name, reason)
	}
	switch {
	case c.IsThrowaway():
		s.raise(AlarmKey, alarm.Critical, c.Name, "its key was lost, so its service has a throwaway certificate, which clients reject")
	case c.Key.NotUnsealed:
		s.raise(AlarmKey, alarm.Warning, c.Name, "its key has not been unsealed since boot")
	}
}

// DescribeExpiry returns a message that says how much of the certificate's lifetime is left.
func (c Certificate) DescribeExpiry(now time.Time) string {
	remaining := c.NotAfter.Sub(now)
	if remaining <= 0 {
		return "expired " + alarm.FormatDuration(-remaining) + " ago"
	}
	return fmt.Sprintf("%s of %s left", alarm.FormatDuration(remaining), alarm.FormatDuration(c.NotAfter.Sub(c.NotBefore)))
}

// renewalAlarm returns the alarm for a failed renewal. Its level is warning if OpenBao rejected the
// host or if a cooldown is in effect, and info otherwise.
func renewalAlarm(s *Status) Alarm {
	level := alarm.Info
	reason := "the last renewal failed"
	switch {
	case !s.CooldownUntil.IsZero():
		level = alarm.Warning
		reason = "renewals are paused because a service did not use its new certificate"
	case s.Failure.Rule != "":
		level = alarm.Warning
		reason = "OpenBao refused this host: " + s.Failure.Rule
	case s.Failure.Refused:
		level = alarm.Warning
		reason = "OpenBao refused this host at step " + string(s.Failure.Step)
	case s.Failure.Step != "":
		reason += " at step " + string(s.Failure.Step)
	}
	return Alarm{Kind: AlarmRenewal, Level: level, Reason: reason}
}

// alarmKey identifies an alarm across reconcile passes.
type alarmKey struct {
	kind        AlarmKind
	certificate string
}

// logAlarms logs the alarms that are new, have become more urgent, or have been resolved.
func (a *Agent) logAlarms(alarms []Alarm) {
	current := map[alarmKey]alarm.Level{}
	for _, entry := range alarms {
		key := alarmKey{entry.Kind, entry.Certificate}
		current[key] = max(current[key], entry.Level)
		if entry.Level > a.history.loggedAlarms[key] {
			a.log.Log(context.Background(), logLevels[entry.Level], "alarm", "event", EventAlarm, "kind", string(entry.Kind),
				"level", entry.Level, "certificate", entry.Certificate, "reason", entry.Reason)
		}
	}
	for key := range a.history.loggedAlarms {
		if current[key] == alarm.None {
			a.log.Info("alarm resolved", "event", EventAlarmOver, "kind", string(key.kind), "certificate", key.certificate)
		}
	}
	a.history.loggedAlarms = current
}

// logLevels maps alarm levels to log levels.
var logLevels = map[alarm.Level]slog.Level{alarm.Info: slog.LevelInfo, alarm.Warning: slog.LevelWarn, alarm.Critical: slog.LevelError}
