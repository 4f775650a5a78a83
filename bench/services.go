// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/testutil/testnet"
)

// servicesSubcommand is the subcommand that measures service restarts inside a test network.
const servicesSubcommand = "services"

// restartPairs is the number of timed pairs per service, each consisting of one renewal and one
// plain restart.
const restartPairs = 5

// maxOutage is the time after which a service is assumed to have failed to restart.
const maxOutage = time.Minute

// keylimeService describes a Keylime service whose outage is measured.
type keylimeService struct{ certificate, program, port, pidFile, log string }

var keylimeServices = []keylimeService{
	{"verifier", "/usr/bin/keylime_verifier", "8881", "/run/omen-agent/verifier.pid", "/var/log/keylime/verifier.log"},
	{"registrar", "/usr/bin/keylime_registrar", "8891", "/run/omen-agent/registrar.pid", "/var/log/keylime/registrar.log"},
}

// measureRestarts compares each service's outage during a certificate renewal with its outage
// during a plain restart.
func measureRestarts(ctx context.Context, h *testnet.Host) (map[string]float64, error) {
	metrics := map[string]float64{}
	for _, s := range keylimeServices {
		var ratios, seconds []float64
		for range restartPairs {
			renewal, err := s.measureOutage(ctx, h, s.renew)
			if err != nil {
				return nil, fmt.Errorf("renew %s: %w", s.certificate, err)
			}
			baseline, err := s.measureOutage(ctx, h, s.restart)
			if err != nil {
				return nil, fmt.Errorf("restart %s: %w", s.certificate, err)
			}
			ratios = append(ratios, renewal.Seconds()/baseline.Seconds())
			seconds = append(seconds, renewal.Seconds())
		}
		metrics["restart_over_bare_"+s.certificate] = load.Median(ratios)
		metrics["restart_seconds_"+s.certificate] = load.Median(seconds)
	}
	return metrics, nil
}

func (s keylimeService) renew(ctx context.Context, h *testnet.Host) error {
	_, err := h.MustRunAgent(ctx, "--config", testnet.AgentConfig, "renew", "--certificate", s.certificate)
	return err
}

// restart runs restartMain for the service on h.
func (s keylimeService) restart(ctx context.Context, h *testnet.Host) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	_, err = h.MustRun(ctx, self, "restart", s.pidFile, s.log, s.program)
	return err
}

// measureOutage runs action while it probes the service, and returns the longest gap between two
// successful TLS handshakes.
func (s keylimeService) measureOutage(ctx context.Context, h *testnet.Host, action func(context.Context, *testnet.Host) error) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*maxOutage)
	defer cancel()
	monitor := &outageMonitor{address: h.IP + ":" + s.port}
	// Wait until the service is up.
	if err := monitor.waitForHandshakeAfter(ctx, time.Now()); err != nil {
		return 0, err
	}
	done := make(chan error, 1)
	monitorCtx, stop := context.WithCancel(ctx)
	defer stop()
	go func() { done <- monitor.run(monitorCtx) }()
	err := action(ctx, h)
	actionDone := time.Now()
	stop()
	if err = errors.Join(err, <-done); err != nil {
		return 0, err
	}
	err = monitor.waitForHandshakeAfter(ctx, actionDone)
	return monitor.longestGap, err
}

// An outageMonitor performs TLS handshakes in a loop and tracks the longest gap between successful
// ones.
type outageMonitor struct {
	address     string
	lastSuccess time.Time
	longestGap  time.Duration
}

// run performs handshakes until ctx is done.
func (m *outageMonitor) run(ctx context.Context) error {
	for ctx.Err() == nil {
		if err := m.tryHandshake(context.WithoutCancel(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// waitForHandshakeAfter performs handshakes until one succeeds later than the given time.
func (m *outageMonitor) waitForHandshakeAfter(ctx context.Context, after time.Time) error {
	for !m.lastSuccess.After(after) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := m.tryHandshake(ctx); err != nil {
			return err
		}
	}
	return nil
}

// retryInterval is the delay after a failed handshake. It is 1% of the shortest outage that is
// measured.
const retryInterval = 10 * time.Millisecond

// tryHandshake attempts one handshake, and waits for retryInterval if that fails. It returns an
// error only if the service has been down for longer than maxOutage.
func (m *outageMonitor) tryHandshake(ctx context.Context) error {
	conn, err := dial(ctx, m.address, time.Second)
	now := time.Now()
	if err == nil {
		if !m.lastSuccess.IsZero() {
			m.longestGap = max(m.longestGap, now.Sub(m.lastSuccess))
		}
		m.lastSuccess = now
		conn.Close() // may fail, because the service may be stopping
		return nil
	}
	if !m.lastSuccess.IsZero() && now.Sub(m.lastSuccess) > maxOutage {
		return fmt.Errorf("%s does not come back: %w", m.address, err)
	}
	select {
	case <-ctx.Done():
	case <-time.After(retryInterval):
	}
	return nil
}
