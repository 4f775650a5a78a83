// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/shared/alarm"
)

// secretRecord is what the last attempt found of a secret. It has nothing of the value.
type secretRecord struct {
	Path    string    `json:"path,omitempty"`       // in OpenBao, that was read last
	Mount   string    `json:"mount_uuid,omitempty"` // of kv/ when Path was read
	Read    time.Time `json:"read,omitzero"`        // when OpenBao last answered about it
	Missing string    `json:"missing,omitempty"`    // why this host has no value
	Refused bool      `json:"refused,omitempty"`    // that is a refusal of the host itself
	Failure *Failure  `json:"failure,omitempty"`    // why the value was not read or stored; an earlier one stays
	Away    bool      `json:"away,omitempty"`       // that is for lack of an answer
	Service *Failure  `json:"service_failure,omitempty"`

	unanswered bool // OpenBao said nothing about the secret, so the earlier record still describes it
}

// SecretStatus is a configured secret as it stands.
type SecretStatus struct {
	Name   string             `json:"name"`
	State  report.SecretState `json:"state"`
	Folder string             `json:"folder"`
	Keys   []string           `json:"keys,omitempty"`         // the files that are there
	Sealed bool               `json:"not_unsealed,omitempty"` // it has a sealed copy, and lacks its files
	secretRecord
}

// Failures returns what went wrong at the last attempt.
func (s SecretStatus) Failures() []*Failure {
	return slices.DeleteFunc([]*Failure{s.Failure, s.Service}, func(f *Failure) bool { return f == nil })
}

// Absence says why a secret has no files.
func (s SecretStatus) Absence() string {
	if s.Sealed {
		return "not unsealed since the boot"
	}
	return cmp.Or(s.Missing, "not fetched yet")
}

// secretStatus returns the status of each configured secret, in their order.
func (a *Agent) secretStatus(m *memory) (list []SecretStatus) {
	for _, c := range a.config.Secrets {
		s := SecretStatus{Name: c.Name, State: report.SecretAbsent, Folder: c.Folder(), Keys: a.keysOf(&c), secretRecord: m.Secrets[c.Name]}
		switch s.Sealed = len(s.Keys) == 0 && a.awaitsUnsealing(c); {
		case s.Service != nil || s.Failure != nil && !s.Away:
			s.State = report.SecretFailed
		case len(s.Keys) > 0:
			s.State = report.SecretPresent
		}
		list = append(list, s)
	}
	return list
}

// addSecrets adds the secrets to a State.
func (a *Agent) addSecrets(s *State) {
	s.Secrets = a.secretStatus(s.memory)
	s.raiseForSecrets()
}

// raiseForSecrets raises an alarm for each secret that has failed or has no files. A running service
// may still have the value of a deleted secret, but fails at its next start.
func (s *State) raiseForSecrets() {
	for _, one := range s.Secrets {
		for _, f := range one.Failures() {
			level := alarm.Warning
			if f == one.Failure && one.Away && (len(one.Keys) > 0 || one.Missing != "") {
				level = alarm.Info
			}
			s.raise(AlarmSecret, level, "", f.Message)
		}
		switch {
		case one.Refused:
			s.raise(AlarmSecret, alarm.Warning, "", "secrets are removed: "+one.Missing)
		case one.Sealed || one.Missing != "":
			s.raise(AlarmSecret, alarm.Warning, "", "secret "+one.Name+": "+one.Absence())
		case len(one.Keys) == 0 && one.Failure == nil:
			s.raise(AlarmSecret, alarm.Info, "", "secret "+one.Name+": "+one.Absence())
		}
	}
}

// secretFailure describes an error for the record. Its message begins with the secret, not the step.
func (a *Agent) secretFailure(err error) *Failure {
	f := a.failure(err)
	if f != nil {
		f.Message = strings.TrimPrefix(f.Message, string(f.Step)+": ")
	}
	return f
}

// recordSecret stores what an attempt found, and logs what is new of it.
func (a *Agent) recordSecret(name string, found secretRecord) {
	var old secretRecord
	a.remember(func(m *memory) {
		old = m.Secrets[name]
		if found.unanswered && !old.Refused {
			found.Path = old.Path
			found.Mount = old.Mount
			found.Read = old.Read
			found.Missing = old.Missing
		}
		found.Service = old.Service
		put(&m.Secrets, name, found)
	})
	if found.Missing != "" && found.Missing != old.Missing {
		a.log.Info("this host has no value of a secret", "secret", name, "cause", found.Missing)
	}
	a.logFailure(name, old.Failure, found.Failure)
}

// recordService stores how the service of a secret took its last change.
func (a *Agent) recordService(name string, failure *Failure) {
	old := a.recall().Secrets[name].Service
	if old == nil && failure == nil {
		return
	}
	a.remember(func(m *memory) {
		record := m.Secrets[name]
		record.Service = failure
		put(&m.Secrets, name, record)
	})
	a.logFailure(name, old, failure)
}

func (a *Agent) logFailure(secret string, old, now *Failure) {
	if now != nil && (old == nil || old.Message != now.Message) {
		a.log.Warn("a secret is not up to date", "secret", secret, "error", now.Message, "remedy", now.Remedy)
	}
}

// withSecrets returns an earlier report with the present state of the secrets, and their alarm.
func (a *Agent) withSecrets(earlier *report.Report) *report.Report {
	s := &State{Time: a.now(), Status: &Status{}, memory: a.recall()}
	a.addSecrets(s)
	r := *earlier
	r.Secrets = a.reportSecrets()
	if old, _ := r.Alarm(string(AlarmSecret)); old.Level == s.Level.String() || old.Level == "" && s.Level == alarm.None {
		return &r
	}
	r.Alarms = slices.DeleteFunc(slices.Clone(r.Alarms), func(one report.Alarm) bool { return one.Kind == string(AlarmSecret) })
	if s.Level != alarm.None {
		r.Alarms = append(r.Alarms, report.Alarm{Kind: string(AlarmSecret), Level: s.Level.String(), Since: a.since(s, AlarmSecret)})
	} else if len(r.Alarms) == 0 {
		r.Alarms = nil // as a stored report has it
	}
	return &r
}
