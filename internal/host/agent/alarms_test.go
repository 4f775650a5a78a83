// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// Each case mutates one aspect of a healthy host.
func TestRaiseAlarms(t *testing.T) {
	now := time.Date(2026, 8, 22, 12, 0, 0, 0, time.UTC)
	for _, tc := range []struct {
		name   string
		mutate func(*Status)
		want   []Alarm
	}{
		{"all is well", func(*Status) {}, nil},
		{"due", func(s *Status) { s.setExpiry(now.Add(7 * time.Hour)) }, []Alarm{{AlarmExpiry, alarm.Info, "verifier", "7h00m of 24h00m left"}}},
		{"near expiry", func(s *Status) { s.setExpiry(now.Add(4 * time.Hour)) }, []Alarm{{AlarmExpiry, alarm.Warning, "verifier", "4h00m of 24h00m left"}}},
		{"about to expire", func(s *Status) { s.setExpiry(now.Add(90 * time.Second)) }, []Alarm{{AlarmExpiry, alarm.Critical, "verifier", "1m30s of 24h00m left"}}},
		{"expired", func(s *Status) { s.setExpiry(now.Add(-80 * time.Hour)) }, []Alarm{{AlarmExpiry, alarm.Critical, "verifier", "expired 3d ago"}}},
		{"near expiry, with the cause", func(s *Status) { s.setExpiry(now.Add(4 * time.Hour)); s.Failure = &Failure{Message: "login: no route"} },
			[]Alarm{{AlarmExpiry, alarm.Warning, "verifier", "4h00m of 24h00m left; the last renewal failed: login: no route"},
				{AlarmRenewal, alarm.Info, "", "the last renewal failed"}}},
		{"a root, due", func(s *Status) { s.Certificates[0].Key = KeyStatus{}; s.setExpiry(now.Add(7 * time.Hour)) }, nil},
		{"a root, near expiry", func(s *Status) { s.Certificates[0].Key = KeyStatus{}; s.setExpiry(now.Add(4 * time.Hour)) },
			[]Alarm{{AlarmExpiry, alarm.Warning, "verifier", "4h00m of 24h00m left"}}},
		{"not installed", func(s *Status) { s.Certificates[0] = Certificate{Name: "verifier"} },
			[]Alarm{{AlarmMissing, alarm.Warning, "verifier", "not installed"}}},
		{"no key", func(s *Status) { s.Certificates[0].Key.NotUnsealed = true }, []Alarm{{AlarmKey, alarm.Warning, "verifier", "its key has not been unsealed since boot"}}},
		{"interrupted", func(s *Status) { s.Interrupted = true }, []Alarm{{AlarmInterrupted, alarm.Warning, "", "an installation was interrupted"}}},
		{"failed", func(s *Status) { s.Failure = &Failure{Step: StepTPM} }, []Alarm{{AlarmRenewal, alarm.Info, "", "the last renewal failed at step tpm"}}},
		{"refused", func(s *Status) { s.Failure = &Failure{Step: StepLogin, Rule: "boot-policy"} },
			[]Alarm{{AlarmRenewal, alarm.Warning, "", "OpenBao refused this host: boot-policy"}}},
		{"refused by the PKI", func(s *Status) { s.Failure = &Failure{Step: StepSign, Refused: true} },
			[]Alarm{{AlarmRenewal, alarm.Warning, "", "OpenBao refused this host at step sign"}}},
		{"held back", func(s *Status) { s.Failure, s.CooldownUntil = &Failure{Step: StepProbe}, now.Add(time.Hour) },
			[]Alarm{{AlarmRenewal, alarm.Warning, "", "renewals are paused because a service did not use its new certificate"}}},
		{"clock within bounds", func(s *Status) { s.Clock = &Clock{Offset: -30 * time.Second} }, nil},
		{"clock ahead", func(s *Status) { s.Clock = &Clock{Offset: -2 * time.Minute} }, []Alarm{{AlarmClock, alarm.Warning, "", "this host's clock is 2m00s ahead of OpenBao's"}}},
		{"entity policies", func(s *Status) { s.EntityPolicies = []string{"admin", "omen-host-web"} },
			[]Alarm{{AlarmEntityPolicies, alarm.Warning, "", "this host gets extra policies from its identity entity in OpenBao: admin, omen-host-web"}}},
		{"an old revocation list", func(s *Status) { s.ExpiredCRLs = map[string]time.Time{"pki_int": now.Add(-80 * time.Hour)} },
			[]Alarm{{AlarmCRL, alarm.Info, "", "the revocation list of pki_int expired 3d ago, so clients that check it refuse every certificate. " +
				`See "Settings for each PKI mount" in the manual (plugin/pki-roles.md)`}}},
		{"a CA near expiry, named once", func(s *Status) {
			ca := trust.Authority{Name: "Old CA", NotBefore: now.AddDate(-9, 0, 0), NotAfter: now.AddDate(0, 0, 42)}
			s.Authorities = map[string][]trust.Authority{"verifier": {ca, ca, {NotBefore: now, NotAfter: now.AddDate(5, 0, 0)}}, "gone": {{Name: "Older CA"}}}
		}, []Alarm{{AlarmCAExpiry, alarm.Warning, "", `the CA "Old CA" expires in 42d`}}},
		{"the most urgent first", func(s *Status) { s.Interrupted = true; s.Failure = &Failure{Message: "no"}; s.setExpiry(now) },
			[]Alarm{{AlarmExpiry, alarm.Critical, "verifier", "expired 0s ago; the last renewal failed: no"}, {AlarmInterrupted, alarm.Warning, "", "an installation was interrupted"},
				{AlarmRenewal, alarm.Info, "", "the last renewal failed"}}},
	} {
		s := &Status{Certificates: []Certificate{{Name: "verifier", Serial: "01", Config: new(config.Certificate), Key: KeyStatus{Configured: issuer.ModeFile}}}}
		s.setExpiry(now.Add(23 * time.Hour))
		tc.mutate(s)
		(&State{Time: now, Status: s}).raiseAlarms()
		if diff := cmp.Diff(tc.want, s.Alarms); diff != "" {
			t.Errorf("%s: %s", tc.name, diff)
		}
		want := alarm.None
		if len(tc.want) > 0 {
			want = tc.want[0].Level
		}
		if level := s.Level; level != want {
			t.Errorf("%s: %s", tc.name, level)
		}
	}
}

// setExpiry makes the first certificate a 24-hour certificate that expires at the given time.
func (s *Status) setExpiry(at time.Time) {
	s.Certificates[0].NotBefore = at.Add(-24 * time.Hour)
	s.Certificates[0].NotAfter = at
}

func TestKeylimeAlarmIsRaisedAlthoughItCannotBeSaved(t *testing.T) {
	a, _ := newAgentWithTenant(t)
	obstacle := filepath.Join(a.tpm.StateDir, keylimeAlarmsFileName)
	must.OK(t, os.MkdirAll(obstacle, 0o700))
	quarantine := Alarm{Kind: AlarmQuarantine, Level: alarm.Critical, Reason: "web has violated its policy"}
	if a.Tenant().SetAlarms([]Alarm{quarantine}) == nil || !slices.Contains(a.State().Alarms, quarantine) {
		t.Errorf("got the alarms %+v", a.State().Alarms)
	}
	must.OK(t, os.Remove(obstacle))
	must.OK(t, a.Tenant().SetAlarms(nil))
	if slices.Contains(a.State().Alarms, quarantine) {
		t.Error("the alarm has not ended")
	}
}
