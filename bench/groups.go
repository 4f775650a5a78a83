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
	asked   bool // measured only when -only names it

	// fullOnly leaves the group out of a short run, in which its figures would mean little.
	fullOnly bool
}

// groups in the order in which they are measured: what a busy machine disturbs
// most comes first.
var groups = []group{
	{name: "verification", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return verification.Measure(ctx, b.pick(31, 11))
	}},
	{name: "single", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Single(ctx, b.logins())
	}},
	{name: "raft3", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Raft3(ctx, b.logins())
	}},
	{name: "reports", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Reports(ctx, b.logins(), b.pick(10_000, 1000))
	}},
	{name: "plan", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Planning(ctx, b.logins(), b.pick(1000, 100))
	}},
	{name: "herd", measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return herd.Measure(ctx, b.herd())
	}},
	{name: "steady", measure: steadyState},
	{name: "agent", measure: agentGroup},
	{name: "services", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return inWorld(ctx, b, servicesPart)
	}},
	{name: "keylime", fullOnly: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return inWorld(ctx, b, keylimePart)
	}},
	{name: "firsthour", measure: firstHour},
	{name: "scale", asked: true, measure: func(ctx context.Context, b *bench) (map[string]float64, error) {
		return logins.Scale(ctx, b.logins(), logins.Sizes[:b.pick(len(logins.Sizes), 1)])
	}},
}

func names() string {
	list := make([]string, len(groups))
	for i, g := range groups {
		list[i] = g.name
	}
	return strings.Join(list, ", ")
}

// bench is one run: how long to measure, with what, and what came of it.
type bench struct {
	short   bool
	data    string // where servers keep their data
	tools   testnet.Tools
	version string // of the programs in bin/
	dir     string // of programs built for this run
	figures map[string]float64
	remarks []string // what was measured beside the figures
}

func newBench(short bool, data string) (*bench, error) {
	tools, err := testnet.FindTools()
	if err != nil {
		return nil, err
	}
	b := &bench{short: short, data: data, tools: tools, figures: map[string]float64{}}
	if b.version, err = tools.Version(context.Background()); err != nil {
		return nil, err
	}
	if b.dir, err = os.MkdirTemp("", "omen-bench-"); err != nil {
		return nil, err
	}
	return b, nil
}

// Close removes what was built.
func (b *bench) Close() { _ = os.RemoveAll(b.dir) }

func (b *bench) run(ctx context.Context, chosen []group) error {
	if err := b.buildNull(ctx); err != nil {
		return err
	}
	for _, g := range chosen {
		began := time.Now()
		figures, err := g.measure(ctx, b)
		if err != nil {
			return fmt.Errorf("%s: %w", g.name, err)
		}
		maps.Copy(b.figures, figures)
		fmt.Fprintf(os.Stderr, "bench: %s took %s\n", g.name, time.Since(began).Round(time.Second))
	}
	return nil
}

// buildNull builds the plugin that does nothing as the real one is built.
func (b *bench) buildNull(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-ldflags", "-s -w", "-o", b.null(), "./null")
	cmd.Dir = filepath.Join(b.tools.Module, "bench")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if text, err := cmd.CombinedOutput(); err != nil {
		return errors.Join(fmt.Errorf("build the null plugin: %s", text), err)
	}
	return nil
}

func (b *bench) null() string { return filepath.Join(b.dir, "null") }

func (b *bench) tpm() string { return filepath.Join(b.tools.Bin, testnet.PluginName) }

// pick is a number of the whole run or of the short one.
func (b *bench) pick(whole, short int) int {
	if b.short {
		return short
	}
	return whole
}

// remark notes what is worth knowing beside the figures.
func (b *bench) remark(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	b.remarks = append(b.remarks, line)
	fmt.Fprintln(os.Stderr, "bench:", line)
}

func (b *bench) logins() logins.Options {
	return logins.Options{
		Plugins: logins.Plugins{TPM: b.tpm(), TPMVersion: b.version, Null: b.null()}, Parent: b.data,
		Rounds: b.pick(11, 5), Slice: time.Duration(b.pick(1000, 300)) * time.Millisecond, Report: b.remark,
	}
}

func (b *bench) herd() herd.Options {
	return herd.Options{
		Plugin: b.tpm(), Version: b.version, Parent: b.data,
		Hosts: b.pick(10_000, 1000), Part: b.pick(1000, 100), Rounds: 1, Report: b.remark,
	}
}
