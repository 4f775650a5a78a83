// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"errors"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/safefs"
)

// TestProbeTimeouts checks how long a service without a unit may keep failing its probe in each
// way. docs/reference/agent-toml.md promises 75 seconds for loading new files, even after a reload
// command.
func TestProbeTimeouts(t *testing.T) {
	const s, m = time.Second, time.Minute
	running, stopped := service.Status{Activity: service.Running}, service.Status{Activity: service.Stopped}
	unknown, leaf := service.Status{Activity: service.Unknown}, &x509.Certificate{}
	managedSnapshot := snapshot{managed: true, files: []safefs.File{{Name: "web.crt"}}}
	for name, tc := range map[string]struct {
		action  string
		before  serviceObservation
		current snapshot
		outage  time.Duration

		notListening, unresponsive, handshakeFailed, wrongCert time.Duration
	}{
		"a reload command":   {ActReload, serviceObservation{status: unknown, leaf: leaf}, managedSnapshot, 0, 5 * m, 5 * m, 15 * s, 75 * s},
		"a signal":           {ActReload, serviceObservation{status: running, leaf: leaf}, managedSnapshot, 0, 30 * m, 75 * s, 15 * s, 75 * s},
		"a restart":          {ActRestart, serviceObservation{status: running, leaf: leaf}, managedSnapshot, 0, 30 * m, 75 * s, 15 * s, 75 * s},
		"by itself":          {ActNone, serviceObservation{status: unknown, leaf: leaf}, managedSnapshot, 0, 5 * m, 5 * m, 15 * s, 75 * s},
		"it had no TLS":      {ActReload, serviceObservation{status: running}, managedSnapshot, 0, 30 * m, 2 * s, 2 * s, 75 * s},
		"it did not listen":  {ActReload, serviceObservation{status: running, portClosed: true}, managedSnapshot, 0, 3 * s, 3 * s, 15 * s, 75 * s},
		"stopped":            {ActRestart, serviceObservation{status: stopped}, managedSnapshot, 0, 55 * s, 75 * s, 15 * s, 75 * s},
		"stopped, the first": {ActRestart, serviceObservation{status: stopped}, snapshot{}, 0, 15 * s, 15 * s, 15 * s, 75 * s},
		"a shorter outage":   {ActReload, serviceObservation{status: unknown, leaf: leaf}, managedSnapshot, 20 * s, 20 * s, 20 * s, 15 * s, 20 * s},
	} {
		hs := &hostState{current: tc.current}
		hs.config.Outage = tc.outage
		got := probeTimeouts(t.Context(), hs, &managedService{certName: "web", controller: service.Untouched{}, action: tc.action, initialState: tc.before})
		want := map[probe.Outcome]time.Duration{probe.NotListening: tc.notListening, probe.Unresponsive: tc.unresponsive, probe.HandshakeFailed: tc.handshakeFailed, probe.WrongCertificate: tc.wrongCert}
		if !maps.Equal(got, want) {
			t.Errorf("%s: %v, not %v", name, got, want)
		}
	}
}

func TestUndoneFirstInstallationGetsNoTimeForPublishedPort(t *testing.T) {
	svc := &managedService{certName: "web", action: ActReload, initialState: serviceObservation{status: service.Status{Activity: service.Unknown}, leaf: &x509.Certificate{}}}
	managed := snapshot{managed: true, files: []safefs.File{{Name: "web.crt"}}}
	for want, verified := range map[time.Duration]snapshot{fileReloadTimeout: {}, unmonitoredListenTimeout: managed} {
		if got := rollbackTimeouts(t.Context(), new(hostState), svc, verified)[probe.Unresponsive]; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// The address is invalid, so every attempt fails without using the network, and the clock can be
// simulated.
func TestKeylimeServiceTimeoutNamesItsLimit(t *testing.T) {
	stopped := serviceObservation{status: service.Status{Activity: service.Stopped}}
	running := serviceObservation{status: service.Status{Activity: service.Running}}
	for _, tc := range []struct {
		profile string
		before  serviceObservation
		want    time.Duration
	}{
		{keylime.Agent, stopped, 5 * time.Minute},
		{keylime.Agent, serviceObservation{status: running.status, portClosed: true}, 5 * time.Minute},
		{keylime.Agent, running, 30 * time.Minute},
		{keylime.Verifier, stopped, 55 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			svc := &managedService{controller: service.Untouched{}, address: "no port", initialState: tc.before}
			svc.profile.Name = tc.profile
			start := time.Now()
			err := awaitListening(t.Context(), svc)
			if time.Since(start) != tc.want || !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "timed out after "+tc.want.String()) {
				t.Errorf("%s: want %s, got %v after %s", tc.profile, tc.want, err, time.Since(start))
			}
		})
	}
}
