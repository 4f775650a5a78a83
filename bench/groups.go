// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"funlab.casa/omen/bench/herd"
	"funlab.casa/omen/bench/logins"
	"funlab.casa/omen/bench/verification"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A group is figures that are measured together.
type group struct {
	name    string
	measure func(context.Context, *bench) (map[string]float64, error)
	optIn   bool // measured only when -only names it

	// fullOnly leaves the group out of a short run, in which its figures would mean little.
	fullOnly bool
}

// groups in the order in which they are measured: what a busy machine disturbs
// most comes first.
var groups = []group{
	{name: "verification", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return verification.Measure(ctx, b.fullOrShort(31, 11))
	}},
	{name: "single", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Single(ctx, b.loginOptions())
	}},
	{name: "raft3", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Raft3(ctx, b.loginOptions())
	}},
	{name: "reports", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Reports(ctx, b.loginOptions(), b.fullOrShort(10_000, 1000))
	}},
	{name: "plan", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Planning(ctx, b.loginOptions(), b.fullOrShort(1000, 100))
	}},
	{name: "herd", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return herd.Measure(ctx, b.herdOptions())
	}},
	{name: "steady", measure: measureSteadyState},
	{name: "agent", measure: measureAgentGroup},
	{name: "services", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return runInTestNetwork(ctx, b, servicesSubcommand)
	}},
	{name: "keylime", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return runInTestNetwork(ctx, b, keylimeSubcommand)
	}},
	{name: "firsthour", measure: measureFirstHour},
	{name: "scale", optIn: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Scale(ctx, b.loginOptions(), logins.Sizes[:b.fullOrShort(len(logins.Sizes), 1)])
	}},
}

func groupNames() string {
	list := make([]string, len(groups))
	for i, g := range groups {
		list[i] = g.name
	}
	return strings.Join(list, ", ")
}

// bench is one run: how long to measure, with what, and what came of it.
type bench struct {
	short    bool
	dataDir  string // where servers keep their data
	tools    testnet.Tools
	version  string // of the programs in bin/
	buildDir string // of programs built for this run
	metrics  map[string]float64
	notes    []string // what was measured beside the figures
}

func newBench(short bool, data string) (*bench, error) {
	tools, err := testnet.FindTools()
	if err != nil {
		return nil, err
	}
	b := &bench{short: short, dataDir: data, tools: tools, metrics: map[string]float64{}}
	if b.version, err = tools.Version(context.Background()); err != nil {
		return nil, err
	}
	if b.buildDir, err = os.MkdirTemp("", "omen-bench-"); err != nil {
		return nil, err
	}
	return b, nil
}

// Close removes what was built.
func (b *bench) Close() { _ = os.RemoveAll(b.buildDir) }

func (b *bench) run(ctx context.Context, selected []group) error {
	if err := b.buildNullPlugin(ctx); err != nil {
		return err
	}
	for _, g := range selected {
		start := time.Now()
		metrics, err := g.measure(ctx, b)
		if err != nil {
			return fmt.Errorf("%s: %w", g.name, err)
		}
		maps.Copy(b.metrics, metrics)
		fmt.Fprintf(os.Stderr, "bench: %s took %s\n", g.name, time.Since(start).Round(time.Second))
	}
	return nil
}

// buildNullPlugin builds the plugin that does nothing as the real one is built.
func (b *bench) buildNullPlugin(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-ldflags", "-s -w", "-o", b.nullPluginPath(), "./null")
	cmd.Dir = filepath.Join(b.tools.Module, "bench")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if output, err := cmd.CombinedOutput(); err != nil {
		return errors.Join(fmt.Errorf("build the null plugin: %s", output), err)
	}
	return nil
}

func (b *bench) nullPluginPath() string { return filepath.Join(b.buildDir, "null") }

func (b *bench) tpmPluginPath() string { return filepath.Join(b.tools.Bin, testnet.PluginName) }

// fullOrShort is a number of the whole run or of the short one.
func (b *bench) fullOrShort(full, short int) int {
	if b.short {
		return short
	}
	return full
}

// notef notes what is worth knowing beside the figures.
func (b *bench) notef(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	b.notes = append(b.notes, line)
	fmt.Fprintln(os.Stderr, "bench:", line)
}

func (b *bench) loginOptions() logins.Options {
	return logins.Options{
		Plugins: logins.Plugins{TPM: b.tpmPluginPath(), TPMVersion: b.version, Null: b.nullPluginPath()}, Parent: b.dataDir,
		Rounds: b.fullOrShort(11, 5), Slice: time.Duration(b.fullOrShort(1000, 300)) * time.Millisecond, Report: b.notef,
	}
}

func (b *bench) herdOptions() herd.Options {
	return herd.Options{
		Plugin: b.tpmPluginPath(), Version: b.version, Parent: b.dataDir,
		Hosts: b.fullOrShort(10_000, 1000), Part: b.fullOrShort(1000, 100), Rounds: 1, Report: b.notef,
	}
}
