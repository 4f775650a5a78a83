// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/sleep"
)

// capacityWindow is a multiple of the intervals of both quotes and polls.
const capacityWindow = 2 * time.Minute

// MeasureCapacity returns what the verifier needs to attest servers with attest_programs at the given quote_interval.
func MeasureCapacity(ctx context.Context, network *testnet.Network, hosts int, quoteInterval time.Duration) (map[string]float64, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	f, err := newFleet(ctx, network, hosts, Pull, quoteInterval)
	if err != nil {
		return nil, err
	}
	if err := runSteps(ctx, f.servePackages, f.checkServersPrograms); err != nil {
		return nil, err
	}
	c, err := startController(f.spire, defaultPollInterval)
	if err != nil {
		return nil, err
	}
	if _, err := c.nextPoll(ctx); err != nil {
		return nil, err
	}
	before, err := f.readVerifierUsage(ctx)
	if err != nil {
		return nil, err
	}
	if !sleep.For(ctx, capacityWindow) {
		return nil, ctx.Err()
	}
	after, err := f.readVerifierUsage(ctx)
	if err != nil {
		return nil, err
	}
	quotes, seconds := after.quotes-before.quotes, after.cpuSeconds-before.cpuSeconds
	fmt.Fprintf(os.Stderr, "bench: %d hosts passed %d quotes in %s, for %.1f CPU seconds\n", hosts, quotes, capacityWindow, seconds)
	perQuote := seconds / float64(quotes)
	prefix := fmt.Sprintf("verifier_%.0fs_", quoteInterval.Seconds())
	return map[string]float64{
		prefix + "ms_per_quote":   1000 * perQuote,
		prefix + "hosts_per_core": quoteInterval.Seconds() / perQuote,
		prefix + "mib":            after.mib,
	}, f.checkAttested(ctx)
}

// verifierUsage has the totals of all of the verifier's processes.
type verifierUsage struct {
	quotes     int // that have passed
	cpuSeconds float64
	mib        float64 // proportional set size
}

func (f *fleet) readVerifierUsage(ctx context.Context) (usage verifierUsage, err error) {
	verifier, err := f.verifierClient()
	if err != nil {
		return usage, err
	}
	agents, err := verifier.Agents(ctx)
	if err != nil {
		return usage, err
	}
	for _, agent := range agents {
		usage.quotes += agent.Count
	}
	processes, err := procfs.AllProcs()
	if err != nil {
		return usage, err
	}
	for _, p := range processes {
		if args, _ := p.CmdLine(); !strings.Contains(strings.Join(args, " "), "keylime_verifier") { // others may have just ended
			continue
		}
		stat, err := p.Stat()
		if err != nil {
			return usage, err
		}
		memory, err := p.ProcSMapsRollup()
		if err != nil {
			return usage, err
		}
		const ticksPerSecond = 100
		usage.cpuSeconds += stat.CPUTime() + float64(stat.CUTime+stat.CSTime)/ticksPerSecond
		usage.mib += float64(memory.Pss) / (1 << 20)
	}
	return usage, nil
}
