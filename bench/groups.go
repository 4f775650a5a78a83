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
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/bench/herd"
	"funlab.casa/omen/bench/logins"
	"funlab.casa/omen/bench/verification"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A group is a set of metrics that are measured together.
type group struct {
	name    string
	measure func(context.Context, *bench) (map[string]float64, error)
	optIn   bool // run only if the -only flag names the group, as "make bench-scale" does

	// fullOnly excludes the group from short runs, which are too brief for meaningful results.
	fullOnly bool
}

// The numbers of hosts in "make bench" and "make bench-scale".
const (
	defaultFleetSize = 1000
	largeFleetSize   = 10_000
)

// groups lists the benchmark groups in execution order. The groups that are most sensitive to other
// load on the machine run first.
var groups = []group{
	{name: "verification", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return verification.Measure(ctx, b.fullOrShort(31, 11))
	}},
	{name: "checkin", fullOnly: true, measure: measureCheckIns},
	{name: "single", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.MeasureSingleNode(ctx, b.loginOptions())
	}},
	{name: "raft3", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.MeasureRaftCluster(ctx, b.loginOptions())
	}},
	{name: "renewal", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.MeasureRenewalOverNull(ctx, b.loginOptions())
	}},
	{name: "plan", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.MeasurePlan(ctx, b.loginOptions(), b.fullOrShort(1000, 100))
	}},
	{name: "herd", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return herd.Measure(ctx, b.herdOptions(defaultFleetSize))
	}},
	{name: "steady", measure: measureSteadyState},
	{name: "agent", measure: measureAgentGroup},
	{name: "services", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return runInTestNetwork(ctx, b, servicesSubcommand)
	}},
	{name: "keylime", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return runInTestNetwork(ctx, b, keylimeSubcommand)
	}},
	{name: "keylime-pull", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return runInTestNetwork(ctx, b, keylimePullSubcommand)
	}},
	{name: "programs", fullOnly: true, measure: measurePrograms},
	{name: "apt", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return runInTestNetwork(ctx, b, aptSubcommand)
	}},
	{name: "verifier", fullOnly: true, measure: measureVerifier},
	{name: "backup", fullOnly: true, measure: measureBackup},
	{name: "firsthour", measure: measureFirstHour},
	{name: "cost", fullOnly: true, measure: measureCost},
	{name: "daily", fullOnly: true, measure: measureDaily},
	{name: "status-keylime", fullOnly: true, measure: measureStatusWithKeylime},
	{name: "fleet", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return measureLifecycle(ctx, b, b.fullOrShort(defaultFleetSize, 100))
	}},
	{name: "reports", optIn: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.MeasureWithReports(ctx, b.loginOptions(), b.fullOrShort(largeFleetSize, 1000))
	}},
	{name: "herd-10000", optIn: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return herd.Measure(ctx, b.herdOptions(largeFleetSize))
	}},
	{name: "fleet-10000", optIn: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return measureLifecycle(ctx, b, largeFleetSize)
	}},
	{name: "scale", optIn: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.MeasureScale(ctx, b.loginOptions(), logins.FleetSizes[:b.fullOrShort(len(logins.FleetSizes), 1)])
	}},
}

// defaultGroups returns the groups of "make bench".
func defaultGroups() []group {
	return slices.DeleteFunc(slices.Clone(groups), func(g group) bool { return g.optIn })
}

// scaleGroups returns the groups of "make bench-scale".
func scaleGroups() []group {
	return slices.DeleteFunc(slices.Clone(groups), func(g group) bool { return !g.optIn })
}

func groupNames(list []group) string {
	names := make([]string, len(list))
	for i, g := range list {
		names[i] = g.name
	}
	return strings.Join(names, ", ")
}

// bench holds the settings and the results of one benchmark run.
type bench struct {
	short        bool
	dataDir      string // parent directory for the servers' data
	tools        testnet.Tools
	version      string // version of the binaries in bin/
	buildDir     string // temporary directory for binaries built for this run
	metrics      map[string]float64
	currentGroup string
	notes        []string          // raw observations for results.json, each prefixed with its group
	runs         map[string]string // for each group, the run that measured it; see describeRun
}

func newBench(short bool, dataDir string) (*bench, error) {
	tools, err := testnet.FindTools()
	if err != nil {
		return nil, err
	}
	b := &bench{short: short, dataDir: dataDir, tools: tools, metrics: map[string]float64{}, runs: map[string]string{}}
	if b.version, err = tools.Version(context.Background()); err != nil {
		return nil, err
	}
	if b.buildDir, err = os.MkdirTemp("", "omen-bench-"); err != nil {
		return nil, err
	}
	return b, nil
}

// Close removes the binaries that were built for this run.
func (b *bench) Close() { _ = os.RemoveAll(b.buildDir) }

// measure runs the groups, and calls save after each one that succeeds, so that a failure or an
// interruption costs only one group. It returns the failures of all groups.
func (b *bench) measure(ctx context.Context, selected []group, save func() error) error {
	run := describeRun(ctx, b.version, b.dataDir)
	var failures []error
	for _, g := range selected {
		if err := b.measureGroup(ctx, g); err != nil {
			fmt.Fprintf(os.Stderr, "bench: %s: %v\n", g.name, err)
			failures = append(failures, fmt.Errorf("the group %s failed", g.name))
			continue
		}
		b.runs[g.name] = run
		if err := save(); err != nil {
			return err
		}
	}
	return errors.Join(failures...)
}

// measureGroup replaces the group's metrics and notes. If it fails, the earlier ones stay.
func (b *bench) measureGroup(ctx context.Context, g group) error {
	earlierNotes := b.notes
	b.notes = slices.DeleteFunc(slices.Clone(b.notes), func(note string) bool { return strings.HasPrefix(note, g.name+": ") })
	b.currentGroup = g.name
	start := time.Now()
	metrics, err := g.measure(ctx, b)
	if err != nil {
		b.notes = earlierNotes
		return err
	}
	maps.Copy(b.metrics, metrics)
	fmt.Fprintf(os.Stderr, "bench: %s took %s: %v\n", g.name, time.Since(start).Round(time.Second), metrics)
	return nil
}

// buildNullPlugin builds the null plugin with the same build mode as the real plugin.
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

// fullOrShort returns short in a short run, and full otherwise.
func (b *bench) fullOrShort(full, short int) int {
	if b.short {
		return short
	}
	return full
}

// notef records an observation for results.json and prints it to stderr.
func (b *bench) notef(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	b.notes = append(b.notes, b.currentGroup+": "+line)
	fmt.Fprintln(os.Stderr, "bench:", line)
}

func (b *bench) loginOptions() logins.Options {
	return logins.Options{
		Plugins: logins.Plugins{TPM: b.tpmPluginPath(), TPMVersion: b.version, Null: b.nullPluginPath()}, DataDir: b.dataDir,
		Rounds: b.fullOrShort(11, 5), Slice: time.Duration(b.fullOrShort(1000, 300)) * time.Millisecond, Logf: b.notef,
		NullRounds: b.fullOrShort(241, 61),
	}
}

func (b *bench) herdOptions(hosts int) herd.Options {
	return herd.Options{
		Plugin: b.tpmPluginPath(), Version: b.version, DataDir: b.dataDir,
		Hosts: hosts, SmallHosts: hosts / 10, Logf: b.notef,
	}
}
