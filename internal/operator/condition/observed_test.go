// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/report"
)

func TestCertificateStateComesFromItsOwnEntry(t *testing.T) {
	stopped := []report.Alarm{{Kind: alarm.KindStopped}}
	both := []report.Alarm{{Kind: alarm.KindStopped}, {Kind: alarm.KindNotServed}}
	for name, tc := range map[string]struct {
		state    report.State
		observed string
		alarms   []report.Alarm
		want     []Code
	}{
		"another service is stopped": {report.NotServed, "not-in-use", stopped, []Code{NotServed}},
		"another service has failed": {report.NotServed, "stopped", both, []Code{Stopped}},
		"failed client":              {report.NotAsked, "failed", nil, []Code{NotServed}},
		"idle client":                {report.NotAsked, "stopped", nil, nil},
		"between crashes":            {report.Served, "restarting", nil, []Code{NotServed}},
		"newer agent":                {report.Served, "something-new", nil, []Code{NotServed}},
		"only a state, served":       {report.Served, "", both, nil},
		"only a state, client":       {report.NotAsked, "", both, nil},
		"only a state, stopped":      {report.NotServed, "", stopped, []Code{Stopped}},
		"only a state, fault":        {report.NotServed, "", both, []Code{NotServed}},
	} {
		state := ObservedState(report.Certificate{Serial: "01", State: tc.state, Observed: tc.observed}, &report.Report{Alarms: tc.alarms})
		if got := OfCertificate(Certificate{Exists: true, State: tc.state, Observed: state}, time.Now()); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

func TestSecretWithFaultyService(t *testing.T) {
	for state, want := range map[string]Code{"": "", "stopped": "", "restarting": SecretServiceFault, "unknown": SecretServiceFault} {
		if got := OfSecret(report.Secret{State: report.SecretPresent, Observed: state}, false); got != want {
			t.Errorf("%q: got %q, want %q", state, got, want)
		}
	}
}
