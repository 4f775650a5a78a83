// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
)

func TestServiceRule(t *testing.T) {
	now := time.Now()
	served := new(install.Finding)
	closed := &install.Finding{Err: syscall.ECONNREFUSED}
	unit := func(active string) service.State {
		return service.State{Name: "web.service", Load: "loaded", Active: active}
	}
	restarted := func(active string, restarts uint32, age time.Duration) service.State {
		return service.State{Active: active, Restarts: restarts, Since: now.Add(-age)}
	}
	waiting := func(name, result string) service.State {
		return service.State{Name: name, Active: "activating", Sub: "auto-restart", Result: result}
	}
	for name, tc := range map[string]struct {
		facts serviceFacts
		state observed.State
		kind  AlarmKind
	}{
		"served":           {serviceFacts{probe: served, unit: unit("active")}, observed.InUse, ""},
		"served elsewhere": {serviceFacts{probe: served, unit: unit("inactive")}, observed.InUse, ""},
		"no probe":         {serviceFacts{unit: unit("active")}, observed.Installed, ""},
		"other name":       {serviceFacts{probe: &install.Finding{Warning: "www"}}, observed.InUse, AlarmNotServed},
		"stopped":          {serviceFacts{probe: closed, unit: unit("inactive")}, observed.Stopped, AlarmStopped},
		"failed":           {serviceFacts{probe: closed, unit: unit("failed")}, observed.Failed, AlarmNotServed},
		"failed, no port":  {serviceFacts{unit: unit("failed")}, observed.Failed, AlarmNotServed},
		"not listening":    {serviceFacts{probe: closed, unit: unit("active")}, observed.NotInUse, AlarmNotServed},
		"no unit":          {serviceFacts{probe: closed}, observed.NotInUse, AlarmNotServed},
		"other listener":   {serviceFacts{probe: &install.Finding{Err: io.EOF}, unit: unit("inactive")}, observed.NotInUse, AlarmNotServed},
		"settling":         {serviceFacts{unit: unit("failed"), settling: true}, observed.Failed, ""},
		"idle client":      {serviceFacts{unit: unit("inactive")}, observed.Stopped, ""},
		"vanished unit":    {serviceFacts{unit: service.State{Load: "not-found", Active: "inactive"}}, observed.Unknown, AlarmNotServed},
		"guessed unit":     {serviceFacts{unit: service.State{Load: "not-found", Active: "inactive"}, isUnitGuessed: true}, observed.Installed, ""},
		"not observed":     {serviceFacts{isIncomplete: true}, observed.Unknown, ""},
		"waits to restart": {serviceFacts{unit: waiting("web.service", "exit-code")}, observed.Restarting, AlarmNotServed},
		"periodic job":     {serviceFacts{unit: waiting("web.service", "success")}, observed.Installed, ""},
		"push agent":       {serviceFacts{unit: waiting("keylime_push_model_agent.service", "exit-code")}, observed.Installed, ""},
		"between crashes":  {serviceFacts{probe: served, unit: restarted("active", 3, time.Second)}, observed.Restarting, AlarmNotServed},
		"never gets ready": {serviceFacts{unit: restarted("activating", 3, time.Hour)}, observed.Restarting, AlarmNotServed},
		"crashed once":     {serviceFacts{unit: restarted("active", 1, time.Second)}, observed.Installed, ""},
		"recovered":        {serviceFacts{unit: restarted("active", 9, settleTime)}, observed.Installed, ""},
		"loop was stopped": {serviceFacts{unit: restarted("inactive", 9, time.Second)}, observed.Stopped, ""},
	} {
		s := &State{Time: now, Status: new(Status)}
		c := Certificate{Serial: "01"}
		s.assessService(&c, tc.facts)
		isFault := tc.kind == AlarmNotServed
		if c.Observed != tc.state || hasAlarm(s.Status, AlarmStopped) != (tc.kind == AlarmStopped) || (s.Level == alarm.Warning) != isFault {
			t.Errorf("%s: the certificate is %s, with the alarms %v", name, c.Observed, s.Alarms)
		}
		if tc.facts.probe != nil {
			continue
		}
		s.Status = &Status{Secrets: []secrets.Status{{Name: "db", Keys: []string{"password"}}}}
		s.assessSecretServices(&facts{services: map[string]serviceFacts{secretKey("db"): tc.facts}})
		if got := s.secretReportEntries()[0].Observed; got != string(tc.state) || hasAlarm(s.Status, AlarmSecret) != isFault {
			t.Errorf("%s: the secret is %s, with the alarms %v", name, got, s.Alarms)
		}
	}
}

func TestReloadExcusesServiceForLimitedTime(t *testing.T) {
	old := serviceFacts{probe: &install.Finding{Err: io.EOF}}
	expired := serviceFacts{probe: &install.Finding{Err: x509.CertificateInvalidError{Reason: x509.Expired}}}
	stopped := serviceFacts{probe: &install.Finding{Err: syscall.ECONNREFUSED}, unit: service.State{Active: "inactive"}}
	for name, tc := range map[string]struct {
		facts       serviceFacts
		age         time.Duration
		hasEnded    bool
		want        observed.State
		wantWarning string
	}{
		"recent":           {facts: old, want: observed.Installed},
		"recent, stopped":  {facts: stopped, want: observed.Installed},
		"recent, expired":  {facts: expired, want: observed.NotInUse, wantWarning: "/hook"},
		"overdue":          {facts: old, age: reloadGracePeriod, want: observed.NotInUse, wantWarning: "/hook"},
		"overdue, stopped": {facts: stopped, age: reloadGracePeriod, want: observed.NotInUse, wantWarning: "/hook"},
		"overdue, no port": {age: reloadGracePeriod, want: observed.Installed, wantWarning: "/hook"},
		"overdue, in use":  {facts: serviceFacts{probe: new(install.Finding)}, age: time.Hour, want: observed.InUse},
		"ended, stopped":   {facts: stopped, hasEnded: true, want: observed.NotInUse, wantWarning: "has stopped"},
		"ended, no port":   {hasEnded: true, want: observed.Installed},
	} {
		s := &State{Time: time.Now(), Status: new(Status)}
		s.Reloading = []Reloading{{Certificate: "web", Command: "/hook", Since: s.Time.Add(-tc.age), Ended: tc.hasEnded}}
		c := Certificate{Name: "web", Serial: "01"}
		s.assessService(&c, tc.facts)
		if c.Observed != tc.want || (s.Level == alarm.Warning) != (tc.wantWarning != "") || !strings.Contains(fmt.Sprint(s.Alarms), tc.wantWarning) {
			t.Errorf("%s: the certificate is %s, with the alarms %v", name, c.Observed, s.Alarms)
		}
	}
}

func TestSkippedProbeIsNeitherSuccessNorFault(t *testing.T) {
	s := &State{Status: &Status{Certificates: []Certificate{{Name: "web", Serial: "01"}}}}
	f := new(facts)
	s.addProbe(f, &s.Certificates[0], install.Finding{Detail: "not checked: no real name"})
	s.assessServices(f)
	if s.Certificates[0].Observed != observed.Installed || len(s.Alarms) > 0 || len(s.Unverified) != 1 {
		t.Errorf("got %+v", s.Status)
	}
}

// At boot, an enabled unit is inactive until omen-agent is ready.
func TestEnabledUnitGetsTimeToStart(t *testing.T) {
	for _, isEnabled := range []bool{true, false} {
		s := &State{Time: time.Now(), Status: new(Status)}
		unit := service.State{Active: "inactive", Enabled: isEnabled}
		new(Agent).allowSettling(s, &facts{services: map[string]serviceFacts{secretKey("db"): {unit: unit}}})
		if s.RecheckSoon != isEnabled {
			t.Errorf("enabled %t: recheck %t", isEnabled, s.RecheckSoon)
		}
	}
}

func TestFailedCheckInBecomesWarning(t *testing.T) {
	now := time.Now()
	for age, want := range map[time.Duration]alarm.Level{time.Minute: alarm.Info, checkInGracePeriod: alarm.Warning} {
		s := &State{Time: now, Status: new(Status), saved: &stateFile{CheckInFailure: checkInFailure{Since: now.Add(-age), Message: "refused"}}}
		s.assess(new(facts))
		if s.Level != want {
			t.Errorf("after %s: got %v", age, s.Alarms)
		}
	}
}

func TestEachFaultRaisesItsAlarm(t *testing.T) {
	failure := errors.New("failure")
	var s *State
	var f *facts
	for name, tc := range map[string]struct {
		change func()
		want   []AlarmKind
	}{
		"healthy":     {func() {}, nil},
		"failed unit": {func() { setMapEntry(&f.services, "web", serviceFacts{unit: service.State{Active: "failed"}}) }, []AlarmKind{AlarmNotServed}},
		"unit of a secret": {func() {
			setMapEntry(&f.services, secretKey("wifi"), serviceFacts{unit: service.State{Active: "failed"}})
		}, []AlarmKind{AlarmSecret}},
		"unknown services": {func() { f.unknown = []error{failure} }, []AlarmKind{AlarmNotServed}},
		"local check":      {func() { f.local = []Alarm{{Kind: AlarmSetup, Level: alarm.Warning}} }, []AlarmKind{AlarmSetup}},
		"no storage root":  {func() { f.rootErr = failure }, []AlarmKind{AlarmKey, AlarmSecret}},
		"no sealed copy":   {func() { setMapEntry(&f.copyErrs, "wifi", failure) }, []AlarmKind{AlarmSecret}},
		"lockout":          {func() { s.saved.TPM.LockedOut = true }, []AlarmKind{AlarmLockout}},
		"TPM fault":        {func() { s.saved.TPM.Fault = "no response" }, []AlarmKind{AlarmSetup}},
		"revoked":          {func() { s.Certificates[0].revoked = true }, []AlarmKind{AlarmRevoked}},
	} {
		f = new(facts)
		s = &State{saved: new(stateFile), Status: &Status{
			Certificates: []Certificate{
				{Name: "web", KeyPlace: install.KeySealed},
				{Name: "mail", KeyPlace: install.KeyInFile},
			},
			Secrets: []secrets.Status{
				{Name: "wifi", Keys: []string{"psk"}, Failure: new(Failure), Transient: true},
				{Name: "failed", Keys: []string{"psk"}, Failure: new(Failure)},
				{Name: "absent"},
			},
		}}
		tc.change()
		s.assess(f)
		var got []AlarmKind
		for _, raised := range s.Alarms {
			got = append(got, raised.Kind)
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", name, s.Alarms, tc.want)
		}
	}
}

func TestAlarmForAnotherCertificateHasRemedy(t *testing.T) {
	f := serviceFacts{probe: &install.Finding{Err: new(probe.WrongLeafError)}}
	if state, reason := f.state(time.Now()); state != observed.NotInUse || !strings.HasSuffix(reason, WrongLeafHint) {
		t.Errorf("got %s: %s", state, reason)
	}
}

func TestExpiredCertificateInUseKeepsHostCritical(t *testing.T) {
	wrongLeaf := &probe.WrongLeafError{Served: "01", Installed: "02"}
	expired := errors.Join(wrongLeaf, x509.CertificateInvalidError{Reason: x509.Expired})
	for _, tc := range []struct {
		err      error
		settling bool
		want     alarm.Level
	}{{wrongLeaf, false, alarm.Warning}, {wrongLeaf, true, alarm.None}, {expired, false, alarm.Critical}, {expired, true, alarm.Critical}} {
		s := &State{Status: new(Status)}
		s.assessService(new(Certificate), serviceFacts{probe: &install.Finding{Err: tc.err}, settling: tc.settling})
		if s.Level != tc.want {
			t.Errorf("%+v: got the level %s", tc, s.Level)
		}
	}
}
