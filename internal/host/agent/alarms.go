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
	"funlab.casa/omen/internal/util/termsafe"
)

// AlarmKind is what an alarm is about, in one word.
type AlarmKind string

// The kinds of an [Alarm].
const (
	AlarmExpiry   AlarmKind = "expiry"        // a certificate is near its end
	AlarmMissing  AlarmKind = "not-installed" // a certificate is not installed
	AlarmKey      AlarmKind = "key"           // a sealed key is not given out
	AlarmUnproven AlarmKind = "unproven"      // an installation ended in the middle
	AlarmRenewal  AlarmKind = "renewal"       // the last renewal failed, renewals are held back, or nothing renews by itself
	AlarmServed   AlarmKind = "served"        // a service does not present the installed certificate
	AlarmClock    AlarmKind = "clock"         // this host's clock and the server's differ
	AlarmLockout  AlarmKind = "tpm-lockout"   // the TPM refuses authorisations

	AlarmAuthority AlarmKind = "ca"     // a CA behind a certificate is near its end
	AlarmCRL       AlarmKind = "crl"    // a revocation list has run out
	AlarmEntity    AlarmKind = "entity" // this host may do more in OpenBao than its role and name give it

	AlarmSecret AlarmKind = "secret" // a secret cannot be fetched or used

	AlarmQuarantine AlarmKind = "quarantine"      // Keylime fails a host
	AlarmVerifier   AlarmKind = "verifier"        // Keylime's verifier does not say which hosts it fails
	AlarmDuplicate  AlarmKind = "duplicate-agent" // a host's TPM has registered a second Keylime agent
)

// AlarmKinds lists all of them.
func AlarmKinds() []AlarmKind {
	return []AlarmKind{
		AlarmExpiry, AlarmMissing, AlarmKey, AlarmUnproven, AlarmRenewal, AlarmServed, AlarmClock, AlarmLockout,
		AlarmAuthority, AlarmCRL, AlarmEntity, AlarmSecret, AlarmQuarantine, AlarmVerifier, AlarmDuplicate,
	}
}

// Alarm is something that an operator should look at.
type Alarm struct {
	Kind        AlarmKind   `json:"kind"`
	Level       alarm.Level `json:"level"`
	Certificate string      `json:"certificate,omitempty"`
	Reason      string      `json:"reason"`
}

// raiseAlarms raises those that follow from the disk.
func (s *State) raiseAlarms() {
	if s.saved != nil && s.saved.readErr != nil {
		s.raise(AlarmRenewal, alarm.Warning, "", "cannot read the saved status, so failures may be missing here: "+s.saved.readErr.Error())
	}
	for _, entry := range s.Sets {
		s.raiseDamageAlarms(entry)
	}
	for _, c := range s.Certificates {
		s.raiseCertificateAlarms(c)
	}
	for _, entry := range s.Sets {
		for _, name := range entry.set.names() {
			if entry.NoFolder {
				s.raise(AlarmMissing, alarm.Warning, name, "its folder "+entry.Folder+" is missing: mount or restore it, or run omen-agent renew")
			}
		}
	}
	for _, name := range s.Down {
		s.raise(AlarmServed, alarm.Critical, name, "its service did not start again after the new certificate was rolled back")
	}
	if s.Unproven && len(s.Down) == 0 {
		s.raise(AlarmUnproven, alarm.Warning, "", "an installation ended in the middle")
	}
	if s.Failure != nil {
		s.Warn(renewalAlarm(s.Status))
	}
	if s.Clock.Wrong() {
		s.raise(AlarmClock, alarm.Warning, "", s.Clock.String())
	}
	for _, path := range slices.Sorted(maps.Keys(s.OldCRLs)) {
		s.raise(AlarmCRL, alarm.Info, "", fmt.Sprintf("the revocation list of %s expired %s ago, and clients that check it refuse every certificate: %s",
			path, alarm.Span(s.Time.Sub(s.OldCRLs[path])), termsafe.Command("bao", "write", path+"/config/crl", "auto_rebuild=true")))
	}
	if len(s.EntityPolicies) > 0 {
		s.raise(AlarmEntity, alarm.Warning, "", EntityReason(s.EntityPolicies))
	}
	for _, c := range s.Certificates {
		for _, ca := range s.Authorities[c.Name] {
			s.raise(AlarmAuthority, alarm.NearCA(ca.NotBefore, ca.NotAfter, s.Time, c.Wanted.TTL.Duration), "", ca.DescribeExpiry(s.Time)+": replace it")
		}
	}
}

// EntityReason is the alarm of a host whose token has policies from its identity entity:
// an operator gave it some, or merged it with another.
func EntityReason(policies []string) string {
	return "its identity entity in OpenBao gives this host more rights: " + strings.Join(policies, ", ")
}

// Warn adds an alarm, unless it has no level or is there already.
func (s *Status) Warn(a Alarm) {
	same := func(b Alarm) bool { return a.Certificate == b.Certificate && a.Reason == b.Reason }
	if a.Level > alarm.None && !slices.ContainsFunc(s.Alarms, same) {
		s.Alarms, s.Level = append(s.Alarms, a), max(s.Level, a.Level)
		slices.SortStableFunc(s.Alarms, func(a, b Alarm) int { return cmp.Compare(b.Level, a.Level) })
	}
}

func (s *State) raise(kind AlarmKind, level alarm.Level, certificate, reason string) {
	s.Warn(Alarm{kind, level, certificate, reason})
}

func (s *State) raiseCertificateAlarms(c Certificate) {
	if c.Serial == "" {
		s.raise(AlarmMissing, alarm.Warning, c.Name, "not installed")
		return
	}
	// A root has no key. It reaches the level info years before its end.
	if level := alarm.Near(c.NotBefore, c.NotAfter, s.Time); level > alarm.Info || c.Key.Configured != "" {
		reason := c.Left(s.Time)
		if s.Failure != nil && level > alarm.Info {
			reason += "; the last renewal failed: " + s.Failure.Message
		}
		s.raise(AlarmExpiry, level, c.Name, reason)
	}
	if c.Key.NotGiven {
		s.raise(AlarmKey, alarm.Warning, c.Name, "its key has not been unsealed since the boot")
	}
}

// Left says how much of its life a certificate has left.
func (c Certificate) Left(now time.Time) string {
	remaining := c.NotAfter.Sub(now)
	if remaining <= 0 {
		return "expired " + alarm.Span(-remaining) + " ago"
	}
	return fmt.Sprintf("%s of %s left", alarm.Span(remaining), alarm.Span(c.NotAfter.Sub(c.NotBefore)))
}

// renewalAlarm is a warning if the failure needs an operator, or has restarted services in vain.
func renewalAlarm(s *Status) Alarm {
	level, reason := alarm.Info, "the last renewal failed"
	switch {
	case !s.HeldUntil.IsZero():
		level, reason = alarm.Warning, "renewals are held back: the new set was not served"
	case s.Failure.Rule != "":
		level, reason = alarm.Warning, "OpenBao refused this host: "+s.Failure.Rule
	case s.Failure.Refused:
		level, reason = alarm.Warning, "OpenBao refused this host at step "+string(s.Failure.Step)
	case s.Failure.Step != "":
		reason += " at step " + string(s.Failure.Step)
	}
	return Alarm{Kind: AlarmRenewal, Level: level, Reason: reason}
}

// alarmKey identifies an alarm from one look to the next.
type alarmKey struct {
	kind        AlarmKind
	certificate string
}

// logAlarms logs the alarms that are new, more urgent than before, or over.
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
			a.log.Info("an alarm is over", "event", EventAlarmOver, "kind", string(key.kind), "certificate", key.certificate)
		}
	}
	a.history.loggedAlarms = current
}

// logLevels are those of the log, by the level of an alarm.
var logLevels = map[alarm.Level]slog.Level{alarm.Info: slog.LevelInfo, alarm.Warning: slog.LevelWarn, alarm.Critical: slog.LevelError}
