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

// own are the steps in which the agent itself works: no network, no restart, no
// service that is asked.
var own = []agent.Step{agent.StepTPM, agent.StepKey, agent.StepCheck, agent.StepInstall}

// The arguments with which this program measures the agent, in a world of its own.
const (
	agentPart      = "agent"
	agentShortPart = "agent-short"
)

// pairs is how often a renewal and its bare parts are timed in turn. One ratio scatters from 1.3 to 3.
const pairs = 21

// agentGroup measures the group "agent".
func agentGroup(ctx context.Context, b *bench) (map[string]float64, error) {
	if b.short {
		return inWorld(ctx, b, agentShortPart)
	}
	return inWorld(ctx, b, agentPart)
}

// inWorld has this program start itself again in a world, as a part of it: the
// servers of other groups keep their data on a disk, which a world does not have.
func inWorld(ctx context.Context, b *bench, part string) (map[string]float64, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self, part)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.Stderr = os.Stderr
	cmd.Dir = filepath.Join(b.tools.Module, "bench")
	text, err := cmd.Output()
	if err != nil {
		return nil, err
	}
	figures := map[string]float64{}
	return figures, json.Unmarshal(text, &figures)
}

// keylimePart is the argument with which this program measures the Keylime controller.
const keylimePart = "keylime"

// A part is a measurement that runs in a world, after some steps of the story.
type part struct {
	setup   []scenarios.Step
	measure func(context.Context, *scenarios.Story) (map[string]float64, error)
}

// untilFirstRenewal leaves spire with its AK pinned and persisted, and its services running.
var untilFirstRenewal = scenarios.Steps()[:5]

var parts = map[string]*part{
	agentPart:      agentPartOf(100),
	agentShortPart: agentPartOf(20),
	servicesPart: {untilFirstRenewal, func(ctx context.Context, s *scenarios.Story) (map[string]float64, error) {
		return restarts(ctx, s.Spire)
	}},
	tracePart:   {scenarios.FleetSteps()[:2], traceAgent},
	keylimePart: pollingPart(1000),
}

// agentPartOf returns the part that reads the agent's memory after this many renewals.
func agentPartOf(renewals int) *part {
	untilEnrolled := scenarios.Steps()[:4]
	setup := slices.Concat(untilEnrolled, []scenarios.Step{
		{Name: "omen-agent renews on spire", Run: startStubs},
		{Name: "omen-agent renews on auth", Run: scenarios.RenewAuth},
	})
	return &part{setup, func(ctx context.Context, s *scenarios.Story) (map[string]float64, error) {
		return measureAgent(ctx, s, renewals)
	}}
}

func pollingPart(agents int) *part {
	untilOpenBaoRuns := scenarios.FleetSteps()[:2]
	return &part{untilOpenBaoRuns, func(ctx context.Context, s *scenarios.Story) (map[string]float64, error) {
		return polling.Measure(ctx, s.World, agents)
	}}
}

// inside measures in the world and prints the figures.
func inside(name string) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	s := &scenarios.Story{}
	defer func() { _ = s.Close() }() // the kernel ends what is left
	if err := s.Play(ctx, io.Discard, parts[name].setup); err != nil {
		return err
	}
	figures, err := parts[name].measure(ctx, s)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(figures)
}

// measureAgent measures default settings first, because the later steps change spire's
// agent.toml and persist its storage root key.
func measureAgent(ctx context.Context, s *scenarios.Story, renewals int) (map[string]float64, error) {
	f := map[string]float64{}
	for _, step := range []func() error{
		func() error { return measureSealedKeys(ctx, f, s.Auth, 1) },
		func() error { return measureSealedKeys(ctx, f, s.Spire, 4) },
		func() error { return measureMemory(ctx, f, s.Auth, renewals) },
		func() error { return measureFileKeys(ctx, f, s.Spire) },
		func() error { return measureGeneral(ctx, f, s.Spire) },
		func() error { return binarySize(f, s.Spire) },
	} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	return f, nil
}

// measureFileKeys switches the host to key = "file", which is what the bare parts do. It
// counts the TPM commands of one renewal, and times further ones against their bare parts.
func measureFileKeys(ctx context.Context, f map[string]float64, h *testnet.Host) (err error) {
	certificates := stubbedCertificates("file")
	if err := h.WriteAgentConfig(certificates); err != nil {
		return err
	}
	f["tpm_commands_renewal_file"], err = countTPMCommands(ctx, h, func() error {
		return renewAll(ctx, h, len(certificates))
	})
	if err != nil {
		return err
	}
	var perCertificate, ratio []float64
	for range pairs {
		outcome, err := renew(ctx, h)
		if err != nil {
			return err
		}
		parts, err := barely(ctx, h)
		if err != nil {
			return err
		}
		var spent time.Duration
		for _, step := range own {
			spent += outcome.Spent[step]
		}
		perCertificate = append(perCertificate, spent.Seconds()*1000/float64(len(outcome.Renewed)))
		ratio = append(ratio, spent.Seconds()/parts.Seconds())
	}
	f["agent_own_ms_per_certificate"] = load.Median(perCertificate)
	f["agent_own_over_bare_parts"] = load.Median(ratio)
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

// barely runs this program's bare parts on the host: same TPM, same disk.
func barely(ctx context.Context, h *testnet.Host) (time.Duration, error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	r, err := h.Must(ctx, self, "bare", h.TPM.Socket(), "/var/lib/omen-agent/keylime")
	if err != nil {
		return 0, err
	}
	return time.ParseDuration(r.Stdout)
}

func binarySize(f map[string]float64, h *testnet.Host) error {
	info, err := h.Stat("/usr/bin/omen-agent")
	if err != nil {
		return err
	}
	f["agent_binary_mib"] = float64(info.Size()) / (1 << 20)
	return nil
}
