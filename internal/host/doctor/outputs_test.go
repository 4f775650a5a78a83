// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/system/unitfile"
)

func (h *testHost) localAlarms() []agent.Alarm {
	d := h.newDoctor()
	return d.LocalAlarms(h.t.Context(), d.newCheckEnv().state())
}

func (h *testHost) wantAlarm(text string, want bool) {
	h.t.Helper()
	alarms := h.localAlarms()
	if slices.ContainsFunc(alarms, func(a agent.Alarm) bool { return strings.Contains(a.Reason, text) }) != want {
		h.t.Errorf("want an alarm with %q: %t, got %v", text, want, alarms)
	}
}

func testMetricsFailuresAreAlarms(t *testing.T) {
	h := newHostWithoutTPM(t)
	h.extraTOML = "[metrics]\nlisten = \"127.0.0.1:9464\"\ntextfile = \"/srv/text/omen.prom\"\n"
	h.wantResult("metrics-listen", Warning, "not been started")
	a := h.newDoctor().newCheckEnv().agent
	for _, failure := range []string{"broken", ""} {
		a.RecordMetrics(agent.Output{Target: "127.0.0.1:9464", Failure: failure}, agent.Output{Target: "/srv/text/omen.prom", Failure: failure})
		h.wantAlarm("cannot serve metrics", failure != "")
		h.wantAlarm("cannot write the metrics file", failure != "")
	}
}

func TestFailedAlertIsAlarmUntilRepaired(t *testing.T) {
	const failed = "alarm command failed"
	h := newHostInDir(t, os.TempDir())
	h.setAlarmScript("#!/bin/sh\necho SECRET; exit 7\n")
	a := h.newDoctor().newCheckEnv().agent
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	a.SendAlert(canceled, agent.Alarm{})
	h.wantAlarm(failed, false)

	a.SendAlert(t.Context(), agent.Alarm{})
	h.wantAlarm(failed+" (exit status 7)", true)
	h.wantAlarm("SECRET", false)
	if !slices.ContainsFunc(h.localAlarms(), agent.Alarm.IsAboutAlarmCommand) {
		t.Error("the daemon would pass the alarm to the failing command")
	}

	h.extraTOML = strings.Replace(h.extraTOML, `"]`, `", "changed"]`, 1)
	h.wantAlarm(failed, false)

	h.setAlarmScript("#!/bin/sh\n")
	h.wantAlarm("omen-agent doctor --check alarm", true)
	h.wantOK("alarm")
	h.wantAlarm(failed, false)
}

func TestJoinAlarmsIgnoreOnlyOwnUnits(t *testing.T) {
	h := newHostWithoutTPM(t)
	h.setCertificate("sealed", "profile = \"tls-client\"\ncommon_name = \"app.example.test\"\nkey = \"sealed\"")
	h.extraTOML = "[alarm]\ncommand = [\"relative\"]\n"
	for _, name := range []string{unitfile.Agent, unitfile.Unseal} {
		h.units = append(h.units, service.State{Name: name, Load: "loaded", Active: "inactive"})
	}
	h.wantAlarm(unitfile.Agent, true)
	h.wantAlarm(unitfile.Unseal, true)
	d := h.newDoctor()
	got := fmt.Sprint(d.JoinAlarms(t.Context(), d.newCheckEnv().state()))
	if !strings.Contains(got, "relative") || strings.Contains(got, unitfile.Agent) || strings.Contains(got, unitfile.Unseal) {
		t.Errorf("alarms: %s", got)
	}
}
