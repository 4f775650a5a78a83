// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"errors"
	"slices"
)

// A costRun holds the fleets and the results of [MeasureCost].
type costRun struct {
	small, large *lifecycle
	metrics      map[string]float64
}

// MeasureCost measures the commands about one host, in a fleet of o.Hosts hosts.
func MeasureCost(ctx context.Context, o Options) (_ map[string]float64, err error) {
	c := costRun{metrics: map[string]float64{}}
	if c.small, err = startRenewedFleet(ctx, o, o.Hosts/sizeFactor, (*lifecycle).storeExpired); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.small.close()) }()
	if c.large, err = startRenewedFleet(ctx, o, o.Hosts, (*lifecycle).storeExpired); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.large.close()) }()

	// The approval is last, because it adds a host that never joins.
	for _, step := range []func(context.Context) error{
		c.measureHost, c.measureApply, c.measureApprove,
	} {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	return c.metrics, nil
}

// startRenewedFleet returns a fleet in which every host has reported its certificates.
func startRenewedFleet(ctx context.Context, o Options, size int, beforeRenewal ...action) (*lifecycle, error) {
	l, err := startLifecycle(ctx, o, size)
	if err != nil {
		return nil, err
	}
	enrol := []action{(*lifecycle).writeFleetFile, timeOmen("apply", 0, "apply", "--yes")}
	for _, step := range slices.Concat(enrol, beforeRenewal, []action{(*lifecycle).renewAll}) {
		if err := step(l, ctx); err != nil {
			closeErr := l.close()
			return nil, errors.Join(err, closeErr)
		}
	}
	return l, nil
}
