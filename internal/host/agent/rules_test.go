// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"io"
	"slices"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/shared/alarm"
)

func TestServiceRule(t *testing.T) {
	closed := &install.Finding{Err: syscall.ECONNREFUSED}
	unit := func(active string) service.State {
		return service.State{Name: "web.service", Load: "loaded", Active: active}
	}
	for name, tc := range map[string]struct {
		facts serviceFacts
		kind  AlarmKind
		level alarm.Level // of the host
	}{
		"served":          {serviceFacts{probe: new(install.Finding), unit: unit("active")}, "", alarm.None},
		"other name":      {serviceFacts{probe: &install.Finding{Warning: "www"}}, AlarmNotServed, alarm.Warning},
		"stopped":         {serviceFacts{probe: closed, unit: unit("inactive")}, AlarmStopped, alarm.None},
		"failed":          {serviceFacts{probe: closed, unit: unit("failed")}, AlarmNotServed, alarm.Warning},
		"failed, no port": {serviceFacts{unit: unit("failed")}, AlarmNotServed, alarm.Warning},
		"not listening":   {serviceFacts{probe: closed, unit: unit("active")}, AlarmNotServed, alarm.Warning},
		"no systemd":      {serviceFacts{probe: closed}, AlarmNotServed, alarm.Warning},
		"other listener":  {serviceFacts{probe: &install.Finding{Err: io.EOF}, unit: unit("inactive")}, AlarmNotServed, alarm.Warning},
		"settling":        {serviceFacts{probe: closed, unit: unit("failed"), settling: true}, "", alarm.None},
		"idle client":     {serviceFacts{unit: unit("inactive")}, "", alarm.None},
	} {
		got := serviceAlarm(Certificate{}, tc.facts, false)
		var status Status
		status.AddAlarm(got)
		if got.Kind != tc.kind || status.Level != tc.level {
			t.Errorf("%s: got %+v, and the host has the level %s", name, got, status.Level)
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
		"healthy":          {func() {}, nil},
		"failed unit":      {func() { setMapEntry(&f.services, "web", serviceFacts{unit: service.State{Active: "failed"}}) }, []AlarmKind{AlarmNotServed}},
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
				{Certificate: install.Certificate{Name: "web", KeyPlace: install.KeySealed}},
				{Certificate: install.Certificate{Name: "mail", KeyPlace: install.KeyInFile}},
			},
			Secrets: []secrets.Status{
				{Name: "wifi", Keys: []string{"psk"}, Record: secrets.Record{Failure: new(Failure), Transient: true}},
				{Name: "failed", Keys: []string{"psk"}, Record: secrets.Record{Failure: new(Failure)}},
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
