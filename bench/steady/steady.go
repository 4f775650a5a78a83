// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"funlab.casa/omen/bench/load"
)

// targetFleetSize is the target fleet size. A two-core server must handle this many hosts without
// secrets while using at most half of its capacity.
const targetFleetSize = 100_000

// Options configure a measurement.
type Options struct {
	Plugin     string // path of the plugin's binary
	Omen       string // path of the omen binary
	Version    string // version that the plugin reports
	DataDir    string // parent of the server's data directory; "" for the default temporary directory
	AgentTrace Trace  // requests of the real agent, from TraceAgent

	// Hosts and HostsWithSecrets are the numbers of simulated hosts without and with secrets. The
	// plugin writes last-seen times once a minute, and the paced run lasts that long only if Hosts
	// is at least 2,700.
	Hosts, HostsWithSecrets int
	Rounds                  int

	// Logf receives details that are not part of the metrics.
	Logf func(format string, args ...any)
}

// Measure starts one OpenBao node, enrols the hosts, and returns the metrics whose names begin with
// steady_.
func Measure(ctx context.Context, o Options) (metrics map[string]float64, err error) {
	f, err := startFleet(ctx, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.cluster.Close()) }()
	if err := f.enrol(ctx, o); err != nil {
		return nil, err
	}
	if err := f.compareWithAgent(ctx, o.AgentTrace); err != nil {
		return nil, err
	}
	withoutSecrets := workload{f, f.hostsWithoutSecrets, checkInInterval}
	secrets := workload{f, f.hostsWithSecrets, secretsCheckInInterval}
	metrics = map[string]float64{
		"steady_check_in_requests":         o.AgentTrace.requests(activityCheckIn),
		"steady_check_in_requests_secrets": o.AgentTrace.requests(activityCheckIn + withSecretsSuffix),
		"steady_renewal_requests":          o.AgentTrace.requests(activityRenewal),
	}
	if metrics["steady_max_hosts"], err = o.capacity(ctx, withoutSecrets); err != nil {
		return nil, err
	}
	if metrics["steady_max_hosts_secrets"], err = o.capacity(ctx, secrets); err != nil {
		return nil, err
	}
	metrics["steady_100000_share"] = targetFleetSize / metrics["steady_max_hosts"]
	metrics["steady_100000_cores"], err = withoutSecrets.runPaced(ctx, targetFleetSize)
	return metrics, err
}

// capacity returns the fleet size that would saturate the server, as the median over all rounds.
func (o Options) capacity(ctx context.Context, w workload) (float64, error) {
	var results []float64
	for range o.Rounds {
		hosts, err := w.saturate(ctx, o.Logf)
		if err != nil {
			return 0, err
		}
		results = append(results, hosts)
	}
	return load.Median(results), nil
}

// compareWithAgent returns an error unless simulated hosts send the same requests as the real agent.
func (f *fleet) compareWithAgent(ctx context.Context, agent Trace) error {
	simulated := Trace{}
	for _, h := range []*host{f.hostsWithoutSecrets[0], f.hostsWithSecrets[0]} {
		t := tracer{auditFile: f.node.AuditFile(), host: h.name, hasSecrets: h.hasSecrets}
		if err := t.record(ctx, simulated, activityCheckIn, h.checkIn); err != nil {
			return err
		}
		if err := t.record(ctx, simulated, activityRenewal, h.renew); err != nil {
			return err
		}
	}
	return compare(agent, simulated)
}

func compare(agent, simulated Trace) error {
	all := maps.Clone(simulated)
	maps.Copy(all, agent)
	var differences []error
	for _, request := range slices.Sorted(maps.Keys(all)) {
		if agent[request] != simulated[request] {
			differences = append(differences, fmt.Errorf("%s: the agent sends %g, a simulated host %g", request, agent[request], simulated[request]))
		}
	}
	if len(differences) > 0 {
		return fmt.Errorf("update bench/steady/host.go to match the agent:\n%w", errors.Join(differences...))
	}
	return nil
}
