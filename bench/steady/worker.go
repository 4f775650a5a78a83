// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"encoding/json"
	"errors"
	"io"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/testutil/baotest"
)

// This file is also compiled into the released commit that check-ins are compared with, so it may
// use only names that this package had there.

// ServeCheckIns enrols a fleet, and then reads JSON booleans from in. For each, it checks in all
// hosts with or without secrets, and writes the server's CPU seconds per check-in to out.
func ServeCheckIns(ctx context.Context, o Options, in io.Reader, out io.Writer) (err error) {
	f, err := startFleet(ctx, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.cluster.Close()) }()
	if err := f.enrol(ctx, o); err != nil {
		return err
	}
	for requests := json.NewDecoder(in); requests.More(); {
		var withSecrets bool
		if err := requests.Decode(&withSecrets); err != nil {
			return err
		}
		seconds, err := f.checkInCost(ctx, withSecrets)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(out).Encode(seconds); err != nil {
			return err
		}
	}
	return nil
}

func (f *fleet) checkInCost(ctx context.Context, withSecrets bool) (seconds float64, err error) {
	hosts := f.hostsWithoutSecrets
	if withSecrets {
		hosts = f.hostsWithSecrets
	}
	before, err := load.CPUTime(f.cluster)
	if err != nil {
		return 0, err
	}
	if err := forEach(ctx, hosts, func(ctx context.Context, _ int, h *host) error { return h.checkIn(ctx) }); err != nil {
		return 0, err
	}
	after, err := load.CPUTime(f.cluster)
	return (after - before).Seconds() / float64(len(hosts)), err
}

// startFleet starts one OpenBao node that has no hosts yet.
func startFleet(ctx context.Context, o Options) (*fleet, error) {
	c, err := baotest.Start(ctx, baotest.Config{Nodes: 1, ParentDir: o.DataDir, LogLevel: "warn", RaftMultiplier: 2, Plugins: []baotest.Plugin{
		{Name: "tpm", Version: o.Version, Binary: o.Plugin},
	}})
	if err != nil {
		return nil, err
	}
	return &fleet{cluster: c, node: c.Nodes[0]}, nil
}
