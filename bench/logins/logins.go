// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/bench/load"
)

// Options configures a measurement.
type Options struct {
	Plugins Plugins
	DataDir string // parent of the servers' data directories; "" for the default temporary directory
	Rounds  int
	Slice   time.Duration
	// NullRounds replaces Rounds in the comparison with the null plugin. It needs many rounds, because a
	// few rounds vary by more than the distance to its target.
	NullRounds int
	// Logf receives details that are not part of the metrics, such as absolute rates.
	Logf func(format string, args ...any)
}

// Concurrency is the number of clients for the metrics whose names end in c16.
const Concurrency = 16

// nullSlice replaces [Options.Slice] in the comparison with the null plugin.
const nullSlice = 300 * time.Millisecond

// MeasureSingleNode compares the tpm method with the null plugin on a single node.
func MeasureSingleNode(ctx context.Context, o Options) (metrics map[string]float64, err error) {
	return measure(ctx, o, 1, "single", false)
}

// MeasureRaftCluster compares the tpm method with the null plugin, AppRole and cert auth on the
// leader of three nodes. It also counts the raft writes of logins, and compares complete renewals
// that include signing certificates.
func MeasureRaftCluster(ctx context.Context, o Options) (metrics map[string]float64, err error) {
	return measure(ctx, o, 3, "raft3", true)
}

func measure(ctx context.Context, o Options, nodes int, label string, extended bool) (metrics map[string]float64, err error) {
	s, err := startServer(ctx, nodes, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	hosts, methods, err := s.tpmAndNullMethods(ctx)
	if err != nil {
		return nil, err
	}
	metrics = map[string]float64{}
	nullOptions := o
	nullOptions.Rounds = o.NullRounds
	nullOptions.Slice = nullSlice
	for _, clients := range []int{1, Concurrency} {
		if err := nullOptions.compare(ctx, label, clients, methods, metrics); err != nil {
			return nil, err
		}
	}
	if !extended {
		return metrics, nil
	}
	if err := s.measureRaftWrites(ctx, methods[0], o, metrics); err != nil {
		return nil, err
	}
	builtins, err := s.builtinMethods(ctx)
	if err != nil {
		return nil, err
	}
	if err := o.compare(ctx, label, Concurrency, append(methods[:1], builtins...), metrics); err != nil {
		return nil, err
	}
	return metrics, s.measureRenewals(ctx, o, hosts, metrics)
}

// tpmAndNullMethods creates and enrols a fleet. It returns the fleet and two login methods: first
// for the TPM plugin, then for the null plugin.
func (s *server) tpmAndNullMethods(ctx context.Context) (*fleet, []load.Method, error) {
	hosts, err := newFleet(Concurrency)
	if err != nil {
		return nil, nil, err
	}
	tpm, err := s.tpmMethod(ctx, hosts)
	if err != nil {
		return nil, nil, err
	}
	null, err := s.nullMethod(ctx, hosts)
	return hosts, []load.Method{tpm, null}, err
}

// builtinMethods returns OpenBao's AppRole and cert methods, each with default tokens and with
// batch tokens.
func (s *server) builtinMethods(ctx context.Context) (methods []load.Method, err error) {
	add := func(method load.Method, addErr error) {
		methods = append(methods, method)
		err = errors.Join(err, addErr)
	}
	add(s.appRoleMethod(ctx, "approle", "default", Concurrency))
	add(s.appRoleMethod(ctx, "approle_batch", "batch", Concurrency))
	add(s.certMethod(ctx, "cert", "default", Concurrency))
	add(s.certMethod(ctx, "cert_batch", "batch", Concurrency))
	return methods, err
}

// compare measures the first method against each of the others, and stores the ratios as
// login_over_<method>_<label>_c<clients>.
func (o Options) compare(ctx context.Context, label string, clients int, methods []load.Method, metrics map[string]float64) error {
	plan := load.Plan{Clients: clients, Rounds: o.Rounds, Slice: o.Slice}
	rates, err := plan.Compare(ctx, methods)
	if err != nil {
		return fmt.Errorf("%s, %d callers: %w", label, clients, err)
	}
	tpmRates := rates[methods[0].Name]
	for _, m := range methods {
		o.Logf("%s c%d: %s %.0f logins/s", label, clients, m.Name, load.Median(rates[m.Name]))
		if m.Name != methods[0].Name {
			metrics[fmt.Sprintf("login_over_%s_%s_c%d", m.Name, label, clients)] = load.MedianRatio(tpmRates, rates[m.Name])
			o.Logf("%s c%d: over %s: %s", label, clients, m.Name, load.DescribeRatio(tpmRates, rates[m.Name]))
		}
	}
	return nil
}
