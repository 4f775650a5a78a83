// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strconv"
	"time"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/sleep"
)

const (
	// installations is the number of runs of apt in each of the four situations. Each run has a package of its own.
	installations = 10
	smallPackages = 4 * installations
	// simulatedHosts are attested besides the host that runs apt.
	simulatedHosts = 2
	// maxPause limits the random time before a run. The pauses add up, so the runs fall anywhere between two polls.
	maxPause = 20 * time.Second
)

// MeasureApt returns the time that apt waits on a host with attest_programs, and what the setting costs a small fleet
// that is quiet. The network must also have host auth, which the operator reaches over SSH.
func MeasureApt(ctx context.Context, network *testnet.Network) (map[string]float64, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	s, err := newAptSite(ctx, network, simulatedHosts, defaultQuoteInterval)
	if err != nil {
		return nil, err
	}
	without, err := s.observeQuietFleet(ctx)
	if err != nil {
		return nil, err
	}
	if err := runSteps(ctx, s.checkServersPrograms, s.awaitHooks); err != nil {
		return nil, err
	}
	with, err := s.observeQuietFleet(ctx)
	if err != nil {
		return nil, err
	}
	metrics := compareQuietFleets("apt", with, without)

	if err := s.restartController(ctx); err != nil {
		return nil, err
	}
	usual, err := s.timeInstallations(ctx)
	if err != nil {
		return nil, err
	}
	least, err := s.leastWait(ctx)
	if err != nil {
		return nil, err
	}
	metrics["apt_wait_seconds"] = usual.hook
	metrics["apt_install_seconds"] = usual.apt
	metrics["apt_wait_over_least"] = usual.hook / least.Seconds()
	for _, fault := range []struct {
		metric  string
		measure func(context.Context) (aptSeconds, error)
	}{
		{"apt_wait_stalled_source_over_usual", s.timeWithStalledSource},
		{"apt_wait_broken_download_over_usual", s.timeWithBrokenDownload},
		{"apt_wait_stalled_log_over_usual", s.timeWithStalledLog},
	} {
		seconds, err := fault.measure(ctx)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", fault.metric, err)
		}
		metrics[fault.metric] = seconds.hook / usual.hook
	}
	return metrics, nil
}

// aptSeconds are the durations of omen-agent's hook, and of the whole "apt-get install".
type aptSeconds struct{ hook, apt float64 }

// timeInstallations returns the medians of installations at random moments. It fails if the verifier rejects a new program.
func (s *aptSite) timeInstallations(ctx context.Context) (aptSeconds, error) {
	var hook, apt []float64
	for range installations {
		if !sleep.For(ctx, rand.N(maxPause)) { //nolint:gosec // the pause is no secret
			return aptSeconds{}, ctx.Err()
		}
		seconds, err := s.installAndRun(ctx)
		if err != nil {
			return aptSeconds{}, err
		}
		hook = append(hook, seconds.hook)
		apt = append(apt, seconds.apt)
	}
	fmt.Fprintf(os.Stderr, "bench: seconds of the hook: %.1f; of apt: %.1f\n", hook, apt)
	if err := s.awaitQuotes(ctx); err != nil {
		return aptSeconds{}, err
	}
	return aptSeconds{load.Median(hook), load.Median(apt)}, nil
}

var hookTimes = regexp.MustCompile(`(?s)before hook ([0-9.]+).*sent the list.*after hook ([0-9.]+)`)

// installAndRun installs the next small package, and runs its program at once.
func (s *aptSite) installAndRun(ctx context.Context) (aptSeconds, error) {
	s.installed++
	name := fmt.Sprint("small", s.installed)
	start := time.Now()
	result, err := s.host.MustRun(ctx, "sh", "-c", "apt-get --yes install "+name+" 2>&1")
	if err != nil {
		return aptSeconds{}, err
	}
	elapsed := time.Since(start)
	match := hookTimes.FindStringSubmatch(result.Stdout)
	if match == nil {
		return aptSeconds{}, fmt.Errorf("apt has not waited for an answer:\n%s", result.Stdout)
	}
	before, _ := strconv.ParseFloat(match[1], 64) // date prints valid numbers
	after, _ := strconv.ParseFloat(match[2], 64)
	return aptSeconds{after - before, elapsed.Seconds()}, s.agent.Measure("/usr/bin/" + name)
}

// leastWait returns the time of one download, one store of the host's policy, and two quote intervals.
func (s *aptSite) leastWait(ctx context.Context) (time.Duration, error) {
	start := time.Now()
	if _, err := s.spire.MustRun(ctx, "/usr/lib/apt/apt-helper", "-o", "APT::Sandbox::User=root", "download-file", mirrorURL+"/main/small1_1.deb", "/run/small.deb"); err != nil {
		return 0, err
	}
	download := time.Since(start)
	state, err := s.readState(ctx)
	if err != nil {
		return 0, err
	}
	store, err := s.timeStores(ctx, lists.Filter(state.Hosts, func(h keylimestate.Host) bool { return h.Name == s.host.Name }))
	fmt.Fprintf(os.Stderr, "bench: seconds of a download: %.2f; of a store: %.2f\n", download.Seconds(), store.Seconds())
	return download + store + 2*s.quoteInterval, err
}

func (s *aptSite) timeWithStalledSource(ctx context.Context) (aptSeconds, error) {
	s.mirror.stallsOther.Store(true)
	defer s.mirror.stallsOther.Store(false)
	return s.timeInstallations(ctx)
}

// timeWithBrokenDownload leaves a package in apt's cache that the tenant's host cannot download.
func (s *aptSite) timeWithBrokenDownload(ctx context.Context) (aptSeconds, error) {
	if _, err := s.host.MustRun(ctx, "apt-get", "--yes", "--download-only", "install", "broken"); err != nil {
		return aptSeconds{}, err
	}
	seconds, err := s.timeInstallations(ctx)
	if err != nil {
		return seconds, err
	}
	if s.mirror.refusedRequests.Load() == 0 {
		return seconds, errors.New("the tenant's host has not requested the broken package")
	}
	_, err = s.host.MustRun(ctx, "apt-get", "clean")
	return seconds, err
}

// timeWithStalledLog restarts the controller, which otherwise requests a host's IMA log only once an hour.
func (s *aptSite) timeWithStalledLog(ctx context.Context) (aptSeconds, error) {
	other := s.pullAgents[0]
	other.stallsLog.Store(true)
	defer other.stallsLog.Store(false)
	if err := s.restartController(ctx); err != nil {
		return aptSeconds{}, err
	}
	seconds, err := s.timeInstallations(ctx)
	if err == nil && other.stalledRequests.Load() == 0 {
		err = errors.New("the controller has not requested the stalled IMA log")
	}
	return seconds, err
}
