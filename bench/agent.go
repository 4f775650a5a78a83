// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/bench/polling"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// localSteps are the steps of a renewal that count as the agent's own work. They exclude network
// requests, service restarts and probes.
var localSteps = []agent.Step{agent.StepTPM, agent.StepKey, agent.StepCheck, agent.StepInstall}

// These subcommands measure the agent inside a test network: one for a full run and one for a short
// run.
const (
	agentSubcommand      = "agent"
	agentShortSubcommand = "agent-short"
)

// renewalPairs is the number of timed pairs, each consisting of one renewal and one baseline run.
// Many pairs are needed because the ratio within a single pair varies from 1.3 to 3.
const renewalPairs = 21

// measureAgentGroup measures the benchmark group "agent".
func measureAgentGroup(ctx context.Context, b *bench) (map[string]float64, error) {
	if b.short {
		return runInTestNetwork(ctx, b, agentShortSubcommand)
	}
	return runInTestNetwork(ctx, b, agentSubcommand)
}

// runInTestNetwork re-executes this program with a subcommand that runs inside a test network, and
// returns the metrics that the child prints. The main process stays outside the test network, which
// has no disk, because the other benchmark groups need a disk for their servers' data.
func runInTestNetwork(ctx context.Context, b *bench, subcommand string) (map[string]float64, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self, subcommand)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.Stderr = os.Stderr
	cmd.Dir = filepath.Join(b.tools.Module, "bench")
	output, err := cmd.Output()
	if err != nil {
		return nil, err
	}
	metrics := map[string]float64{}
	return metrics, json.Unmarshal(output, &metrics)
}

// These subcommands measure the Keylime controller with push agents and with pull agents.
const (
	keylimeSubcommand     = "keylime"
	keylimePullSubcommand = "keylime-pull"

	programsSubcommand = "programs" // with pull agents and attest_programs
	aptSubcommand      = "apt"      // likewise, with real quotes and a host that installs packages
)

// A networkBenchmark is a measurement that runs inside a test network after some setup steps.
type networkBenchmark struct {
	setup   []scenarios.Step
	measure func(context.Context, *scenarios.Env) (map[string]float64, error)
}

// stepsThroughFirstRenewal are the scenario steps up to and including the first renewal on host
// spire. After them, the host's AK is pinned and persisted, and its services are running.
var stepsThroughFirstRenewal = scenarios.ManualSteps()[:5]

var networkBenchmarks = map[string]*networkBenchmark{
	agentSubcommand:      newAgentBenchmark(100),
	agentShortSubcommand: newAgentBenchmark(20),
	servicesSubcommand: {stepsThroughFirstRenewal, func(ctx context.Context, s *scenarios.Env) (map[string]float64, error) {
		return measureRestarts(ctx, s.Spire)
	}},
	traceSubcommand:       {scenarios.FleetSteps()[:2], traceAgent},
	keylimeSubcommand:     newPollingBenchmark(1000, polling.Push),
	keylimePullSubcommand: newPollingBenchmark(1000, polling.Pull),

	keylimeAuditSubcommand: {scenarios.FleetSteps()[:2], measurePollAuditLog},
	programsSubcommand: {scenarios.FleetSteps()[:2], func(ctx context.Context, s *scenarios.Env) (map[string]float64, error) {
		return polling.MeasurePrograms(ctx, s.Network, defaultFleetSize)
	}},
	aptSubcommand: {scenarios.FleetSteps()[:2], func(ctx context.Context, s *scenarios.Env) (map[string]float64, error) {
		return polling.MeasureApt(ctx, s.Network)
	}},
	verifier2sSubcommand:  newCapacityBenchmark(20, 2*time.Second),
	verifier30sSubcommand: newCapacityBenchmark(200, 30*time.Second),
}

// newAgentBenchmark returns the agent benchmark. It samples the agent's memory after the given
// number of renewals.
func newAgentBenchmark(renewals int) *networkBenchmark {
	enrolmentSteps := scenarios.ManualSteps()[:4]
	setup := slices.Concat(enrolmentSteps, []scenarios.Step{
		{Name: "omen-agent renews on spire", Run: startStubs},
		{Name: "omen-agent renews on auth", Run: scenarios.RenewAuthHost},
	})
	return &networkBenchmark{setup, func(ctx context.Context, s *scenarios.Env) (map[string]float64, error) {
		return measureAgent(ctx, s, renewals)
	}}
}

func newPollingBenchmark(agents int, mode polling.Mode) *networkBenchmark {
	startOpenBaoSteps := scenarios.FleetSteps()[:2]
	return &networkBenchmark{startOpenBaoSteps, func(ctx context.Context, s *scenarios.Env) (map[string]float64, error) {
		return polling.Measure(ctx, s.Network, agents, mode)
	}}
}

// runNetworkBenchmark runs the named benchmark and prints its metrics as JSON. The process must
// already be inside the test network.
func runNetworkBenchmark(name string) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	s := &scenarios.Env{}
	// The error does not matter: the kernel kills any remaining processes when this one exits.
	defer func() { _ = s.Close() }()
	if err := s.RunSteps(ctx, io.Discard, networkBenchmarks[name].setup); err != nil {
		return err
	}
	metrics, err := networkBenchmarks[name].measure(ctx, s)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(metrics)
}

// measureAgent runs all measurements of the agent. The measurements with default settings run
// first, because the later ones change agent.toml on host spire and persist its storage root key.
func measureAgent(ctx context.Context, s *scenarios.Env, renewals int) (map[string]float64, error) {
	metrics := map[string]float64{}
	for _, step := range []func() error{
		func() error { return measureSealedKeys(ctx, metrics, s.Auth, 1) },
		func() error { return measureSealedKeys(ctx, metrics, s.Spire, 4) },
		func() error { return measureMemory(ctx, metrics, s.Auth, renewals) },
		func() error { return measureFileKeys(ctx, metrics, s.Spire) },
		func() error { return measureGeneralProfile(ctx, metrics, s.Spire) },
		func() error { return measureBinarySize(metrics, s.Spire) },
	} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	return metrics, nil
}

// measureFileKeys switches the host to key = "file", which is the key mode that the baseline
// imitates. It counts the TPM commands of one renewal, and then times further renewals against the
// baseline.
func measureFileKeys(ctx context.Context, metrics map[string]float64, h *testnet.Host) (err error) {
	certificates := certificatesWithStubService("file")
	if err := h.WriteAgentConfig(certificates); err != nil {
		return err
	}
	metrics["tpm_commands_renewal_file"], err = countTPMCommands(ctx, h, func() error {
		return renewAll(ctx, h, len(certificates))
	})
	if err != nil {
		return err
	}
	var perCertificate, ratios []float64
	for range renewalPairs {
		outcome, err := renew(ctx, h)
		if err != nil {
			return err
		}
		baseline, err := runBaselineOnHost(ctx, h)
		if err != nil {
			return err
		}
		var localTime time.Duration
		for _, step := range localSteps {
			localTime += outcome.Durations[step]
		}
		perCertificate = append(perCertificate, localTime.Seconds()*1000/float64(len(outcome.Renewed)))
		ratios = append(ratios, localTime.Seconds()/baseline.Seconds())
	}
	metrics["agent_own_ms_per_certificate"] = load.Median(perCertificate)
	metrics["agent_own_over_bare_parts"] = load.Median(ratios)
	return nil
}

func renew(ctx context.Context, h *testnet.Host) (*agent.Outcome, error) {
	r, err := h.MustRunAgent(ctx, "--config", testnet.AgentConfig, "--output", "json", "renew")
	if err != nil {
		return nil, err
	}
	o := new(agent.Outcome)
	if err := json.Unmarshal([]byte(r.Stdout), o); err != nil {
		return nil, fmt.Errorf("what renew printed: %w", err)
	}
	return o, nil
}

// runBaselineOnHost runs baselineMain on h, so that the baseline uses the same TPM and disk as the
// agent. It returns the duration that the baseline prints.
func runBaselineOnHost(ctx context.Context, h *testnet.Host) (time.Duration, error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	r, err := h.MustRun(ctx, self, "bare", h.TPM.Socket(), "/var/lib/omen-agent/keylime")
	if err != nil {
		return 0, err
	}
	return time.ParseDuration(r.Stdout)
}

func measureBinarySize(metrics map[string]float64, h *testnet.Host) error {
	info, err := h.Stat("/usr/bin/omen-agent")
	if err != nil {
		return err
	}
	metrics["agent_binary_mib"] = float64(info.Size()) / (1 << 20)
	return nil
}
