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

// servicesSubcommand is the argument with which this program measures restarts, in a world
// of its own.
const servicesSubcommand = "services"

// restartPairs is how often a renewal and a bare restart are timed in turn, for each
// service.
const restartPairs = 5

// maxOutage is more than any restart takes that is worth measuring.
const maxOutage = time.Minute

// keylimeService is one whose interruption is measured.
type keylimeService struct{ certificate, program, port, pidFile, log string }

var keylimeServices = []keylimeService{
	{"verifier", "/usr/bin/keylime_verifier", "8881", "/run/omen-agent/verifier.pid", "/var/log/keylime/verifier.log"},
	{"registrar", "/usr/bin/keylime_registrar", "8891", "/run/omen-agent/registrar.pid", "/var/log/keylime/registrar.log"},
}

// measureRestarts times, for each service, how long nobody gets through a handshake while
// its certificate is renewed, and while it is only restarted.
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

// restart has this program do it on the host.
func (s keylimeService) restart(ctx context.Context, h *testnet.Host) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	_, err = h.Must(ctx, self, "restart", s.pidFile, s.log, s.program)
	return err
}

// measureOutage is the longest time between two handshakes that were completed, from
// before act to after it.
func (s keylimeService) measureOutage(ctx context.Context, h *testnet.Host, action func(context.Context, *testnet.Host) error) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*maxOutage)
	defer cancel()
	monitor := &outageMonitor{address: h.IP + ":" + s.port}
	if err := monitor.waitForHandshakeAfter(ctx, time.Now()); err != nil { // it serves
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
	return monitor.longestGap, monitor.waitForHandshakeAfter(ctx, actionDone)
}

// outageMonitor completes one handshake after the other.
type outageMonitor struct {
	address     string
	lastSuccess time.Time
	longestGap  time.Duration
}

// run goes on until ctx ends.
func (m *outageMonitor) run(ctx context.Context) error {
	for ctx.Err() == nil {
		if err := m.tryHandshake(context.WithoutCancel(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// waitForHandshakeAfter goes on until a handshake was completed after a time.
func (m *outageMonitor) waitForHandshakeAfter(ctx context.Context, after time.Time) error {
	for !m.lastSuccess.After(after) {
		if err := errors.Join(ctx.Err(), m.tryHandshake(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// retryInterval is how often is tried: a hundredth of the shortest interruption.
const retryInterval = 10 * time.Millisecond

// tryHandshake tries one handshake.
func (m *outageMonitor) tryHandshake(ctx context.Context) error {
	conn, err := dial(ctx, m.address, time.Second)
	now := time.Now()
	if err == nil {
		if !m.lastSuccess.IsZero() {
			m.longestGap = max(m.longestGap, now.Sub(m.lastSuccess))
		}
		m.lastSuccess = now
		conn.Close() // it may be cut off already: the service stops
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
