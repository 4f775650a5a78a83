// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
)

func TestFailedReadChangesNothing(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"new-settings openbao-down":             "",
		"new-settings verifier-down":            "poll-failed",
		"new-settings agents-unreadable":        "poll-failed",
		"new-settings registrar-down":           "poll-failed",
		"new-settings registrations-unreadable": "poll-failed",
		"new-settings registrar-omits-list":     "poll-failed",
		"new-settings registration-unreadable":  "attested refused",
	})
}

func TestAttestationAlarmSaysThatOpenBaoIsUnavailable(t *testing.T) {
	f := runScenario(t, "violation")
	for _, kind := range []bao.Kind{bao.KindSealed, bao.KindUnreachable, bao.KindRefused} {
		f.readErr = &bao.Error{Kind: kind}
		f.poll()
		alarms := f.controller.lapses.alarms()
		if len(alarms) != 1 || strings.Contains(alarms[0].Reason, "OpenBao is sealed") != (kind != bao.KindRefused) {
			t.Errorf("%v: got %v", kind, alarms)
		}
	}
}

func TestQuarantineNeedsSecondPollWithViolation(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"violation":                     "failing violation",
		"violation poll":                "failing violation QUARANTINE:web",
		"violation poll reload":         "failing violation QUARANTINE:web",
		"violation quarantine-off poll": "failing violation",
		"bad-quote poll poll":           "failing",

		"poll violation follow-up":                                       "failing violation",
		"violation poll quarantine-off reload poll quarantine-on reload": "failing violation",
		"violation poll new-settings reset poll violation":               "failing violation DELETE ADD",
	})
}

func TestMassViolationSuspendsQuarantine(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"violation other-violator other-violator poll poll":                "failing violation QUARANTINE:node1 QUARANTINE:node2 QUARANTINE:web",
		"violation other-violator other-violator other-violator poll poll": "failing violation SUSPEND",
	})
}

func TestRestartKeepsAlarmsUntilTheyAreComplete(t *testing.T) {
	for steps, want := range map[string]bool{
		"violation poll poll poll passes cleared restart":                    true,
		"violation poll poll poll passes cleared restart poll poll":          false,
		"quarantine-off violation poll passes cleared restart verifier-down": true,
		"quarantine-off violation poll passes cleared":                       false,
		"quarantine-off violation poll passes cleared restart":               false,
		"quarantine-off violation poll passes cleared openbao-down":          true,
	} {
		if alarms := runScenario(t, steps).alarms; (len(alarms) > 0) != want {
			t.Errorf("%s: got the alarms %+v", steps, alarms)
		}
	}
}

func TestRunCountsOnePollPerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(slog.New(slog.DiscardHandler), nil)
		c.SetTenant(&panickingTenant{}) // the first failure causes a follow-up poll
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		c.Run(ctx)
		if c.quarantines.polls != 2 {
			t.Errorf("counted %d polls, want 2", c.quarantines.polls)
		}
	})
}

func TestRejectedHostPollsOnlyForQuarantine(t *testing.T) {
	for steps, want := range map[string]bool{
		"quarantine-off":             true,
		"quarantine-off backing-off": false,
		"backing-off":                true,
	} {
		if polled := runScenario(t, "poll verifier-down "+steps).controller.pollFailed; polled != want {
			t.Errorf("%s: contacted the verifier: %t", steps, polled)
		}
	}
}

func TestOnlyRegularPollsAreCounted(t *testing.T) {
	for steps, want := range map[string]struct{ polls, answered int }{
		"poll follow-up":               {2, 2},
		"verifier-down poll follow-up": {2, 0},
		"quarantine-off":               {0, 0},
		"quarantine-off verifier-down": {0, 0},
		"canceled-poll":                {1, 1},
	} {
		if q := runScenario(t, steps).controller.quarantines; q.polls != want.polls || q.answeredPolls != want.answered {
			t.Errorf("%s: counted %d polls with %d responses, want %+v", steps, q.polls, q.answeredPolls, want)
		}
	}
}

func TestMissingTenantCertificateIsNotAFailedPoll(t *testing.T) {
	checkOutcomes(t, map[string]string{"no-certificate": ""})
}

func TestSecondRegistrationRaisesAlarm(t *testing.T) {
	isDuplicate := func(a agent.Alarm) bool { return a.Kind == agent.AlarmDuplicateAgent }
	for steps, want := range map[string]bool{"quarantine-off": false, "quarantine-off registers-twice": true} {
		if alarms := runScenario(t, steps).alarms; slices.ContainsFunc(alarms, isDuplicate) != want {
			t.Errorf("%s: got the alarms %+v", steps, alarms)
		}
	}
}

type fullDiskTenant struct {
	Tenant
	attempts int
}

func (f *fullDiskTenant) SetAlarms([]agent.Alarm) error {
	f.attempts++
	return syscall.ENOSPC
}

func TestUnsavedAlarmsWakeDaemonOnceAndAreSavedAgain(t *testing.T) {
	tenant := new(fullDiskTenant)
	c := New(slog.New(slog.DiscardHandler), nil)
	c.tenant = tenant
	c.lapses.unansweredPolls = maxUnansweredPolls
	c.raiseAlarms()
	if len(c.alarmsChanged) != 1 {
		t.Fatal("the daemon does not learn of the alarms")
	}
	<-c.alarmsChanged
	c.raiseAlarms()
	if len(c.alarmsChanged) != 0 || tenant.attempts != 2 {
		t.Errorf("got %d further wake-ups after %d attempts", len(c.alarmsChanged), tenant.attempts)
	}
}
