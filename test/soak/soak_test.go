// SPDX-License-Identifier: Apache-2.0

//go:build long

package soak_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

const (
	renewalCount   = 200
	warmupRenewals = 30 // number of renewals after which resource usage must be stable
	soakerPath     = "/usr/bin/soaker"
	stateDir       = "/var/lib/omen-agent"
	soakLog        = "/var/log/soaker.log"
)

// A soakEnv is a test network in which the soaker renews repeatedly on the host auth.
type soakEnv struct {
	t        *testing.T
	scenario *scenarios.Env
	host     *testnet.Host
	stdin    io.WriteCloser
	reports  *bufio.Scanner
	random   *rand.Rand
	faults   []fault
}

// A report is the soaker's output for one renewal attempt.
type report struct {
	Error                              string
	Idle, RSS, Descriptors, Goroutines int

	elapsed time.Duration
}

// maxIdleMemory is the limit for the private memory of an idle daemon, in KiB. How much of the soaker's own
// binary is resident depends on the kernel, and cannot show a leak. "make bench" limits that for omen-agent.
const maxIdleMemory = 8 << 10

// TestSoakRenewalsWithRandomFaults renews 200 times, and injects a fault into about half of the
// renewals.
func TestSoakRenewalsWithRandomFaults(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	env := newSoakEnv(ctx, t)
	var reports []report
	failures := map[string]int{}
	delays := map[string]int{}
	for range renewalCount {
		f := env.randomFault()
		r := env.renew(ctx, f)
		switch {
		case r.Error != "":
			failures[f.name]++
			t.Logf("%s: %s", f.name, r.Error)
		case f.repair != nil && r.elapsed >= f.duration:
			delays[f.name]++
		}
		reports = append(reports, r)
	}
	last := env.renew(ctx, fault{name: "none"})
	if last.Error != "" {
		t.Errorf("the renewal after the last fault failed: %s", last.Error)
	}
	t.Logf("of %d renewals, faults stopped %v and delayed %v", renewalCount, failures, delays)
	env.checkFaults(failures, delays)
	env.checkResourceGrowth(reports, last)
	env.checkNoLeftovers(ctx)
}

// checkFaults checks which faults made renewals fail. Only an unwritable disk, or a service that is
// killed during its restart, may do so. If OpenBao or the TPM fails, omen-agent must wait until it
// responds again. Every fault with a duration must have failed or delayed at least one renewal.
func (env *soakEnv) checkFaults(failures, delays map[string]int) {
	env.t.Helper()
	if failures["none"] > 0 {
		env.t.Errorf("%d renewals failed without a fault", failures["none"])
	}
	failed := 0
	for _, f := range env.faults {
		failed += failures[f.name]
		if failures[f.name] > 0 && !f.mayFailRenewal {
			env.t.Errorf("%s: stopped %d renewals", f.name, failures[f.name])
		}
		if f.repair != nil && failures[f.name]+delays[f.name] == 0 {
			env.t.Errorf("%s: affected no renewal", f.name)
		}
	}
	if failed > renewalCount/2 {
		env.t.Errorf("%d of %d renewals failed", failed, renewalCount)
	}
}

// newSoakEnv sets up an enrolled host whose state directory is on a small file system, and starts
// the soaker on it.
func newSoakEnv(ctx context.Context, t *testing.T) *soakEnv {
	t.Helper()
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	s := &scenarios.Env{}
	t.Cleanup(func() {
		if t.Failed() && s.Network != nil {
			t.Log(s.Network.TailLogs(40))
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	for _, step := range scenarios.ManualSteps()[:6] {
		if _, err := step.Run(ctx, s); err != nil {
			t.Fatalf("%s: %v", step.Name, err)
		}
	}
	env := &soakEnv{t: t, scenario: s, host: s.Network.Host("auth"), random: rand.New(rand.NewPCG(seed, 1))}
	env.faults = env.allFaults()
	// nsenter stops itself when it sees that OpenBao has stopped, which may be after the test's SIGCONT.
	// A stopped nsenter does not reap OpenBao, so the host's PID namespace could never exit.
	t.Cleanup(func() { _ = s.Network.Bao.Process.Signal(syscall.SIGKILL) })
	env.mountSmallStateDisk(ctx)
	env.startSoaker(ctx)
	return env
}

// mountSmallStateDisk moves omen-agent's state directory to a 2 MiB tmpfs.
func (env *soakEnv) mountSmallStateDisk(ctx context.Context) {
	env.t.Helper()
	env.sh(ctx, "cp -a "+stateDir+" /var/lib/moved && mount -t tmpfs -o size=2m,mode=0711 small "+stateDir+" && cp -a /var/lib/moved/. "+stateDir+"/")
}

func (env *soakEnv) sh(ctx context.Context, script string) {
	env.t.Helper()
	if _, err := env.host.MustRun(ctx, "sh", "-c", script); err != nil {
		env.t.Fatal(err)
	}
}

func (env *soakEnv) startSoaker(ctx context.Context) {
	env.t.Helper()
	program, err := env.scenario.Network.Tools.Program("soaker")
	must.OK(env.t, err)
	_, err = env.host.MustRun(ctx, "install", "-m", "0755", program, soakerPath)
	must.OK(env.t, err)
	env.scenario.Network.WatchLog(env.host, soakLog)
	must.OK(env.t, env.host.WriteFile(soakLog, nil, 0o600))
	command := env.host.Command(ctx, "sh", "-c", "exec "+soakerPath+" 2>>"+soakLog)
	env.stdin, err = command.StdinPipe()
	must.OK(env.t, err)
	out, err := command.StdoutPipe()
	must.OK(env.t, err)
	env.reports = bufio.NewScanner(out)
	must.OK(env.t, command.Start())
	env.t.Cleanup(func() {
		if err := errors.Join(env.stdin.Close(), command.Wait()); err != nil {
			env.t.Errorf("soaker: %v", err)
		}
	})
}

// renew triggers one renewal and injects f while it runs. It returns after the renewal has finished
// and the fault is repaired.
func (env *soakEnv) renew(ctx context.Context, f fault) report {
	env.t.Helper()
	if _, err := io.WriteString(env.stdin, "renew\n"); err != nil {
		env.t.Fatal(err)
	}
	faultDone := make(chan error, 1)
	start := time.Now()
	go func() { faultDone <- env.runFault(ctx, f) }()
	if !env.reports.Scan() {
		env.t.Fatalf("the soaker exited: %v", env.reports.Err())
	}
	r := report{elapsed: time.Since(start)}
	must.OK(env.t, <-faultDone)
	must.OK(env.t, json.Unmarshal(env.reports.Bytes(), &r))
	return r
}

// checkResourceGrowth compares the resource usage after the last renewal with the maximum during
// the first warmupRenewals renewals.
func (env *soakEnv) checkResourceGrowth(reports []report, last report) {
	env.t.Helper()
	warmupMax := func(metric func(report) int) int {
		return metric(slices.MaxFunc(reports[:warmupRenewals], func(a, b report) int { return metric(a) - metric(b) }))
	}
	for name, metric := range map[string]func(report) int{
		"descriptors": func(r report) int { return r.Descriptors },
		"goroutines":  func(r report) int { return r.Goroutines },
	} {
		if limit := warmupMax(metric); metric(last) > limit {
			env.t.Errorf("%s: %d at the end, at most %d in the first %d renewals", name, metric(last), limit, warmupRenewals)
		}
	}
	rss := func(r report) int { return r.RSS }
	env.t.Logf("memory: at most %d KiB in the first %d renewals, %d KiB at the end, %d KiB idle", warmupMax(rss), warmupRenewals, last.RSS, last.Idle)
	if last.Idle == 0 || last.Idle > maxIdleMemory {
		env.t.Errorf("idle memory: %d KiB after %d renewals, want at most %d", last.Idle, len(reports), maxIdleMemory)
	}
	if last.RSS > warmupMax(rss)*5/4 {
		env.t.Errorf("memory: %d KiB at the end, at most %d KiB in the first %d renewals", last.RSS, warmupMax(rss), warmupRenewals)
	}
}

// checkNoLeftovers checks that no TPM objects, temporary files or surplus generations remain, and
// that the installed certificate is served.
func (env *soakEnv) checkNoLeftovers(ctx context.Context) {
	env.t.Helper()
	if leaked, err := env.host.TPM.Leaks(); err != nil || len(leaked) > 0 {
		env.t.Errorf("leaked TPM handles: %x, %v", leaked, err)
	}
	result, err := env.host.MustRun(ctx, "find", stateDir, "/run/omen-agent", "/etc/keylime")
	must.OK(env.t, err)
	for name := range strings.Lines(result.Stdout) {
		name = strings.TrimSpace(name)
		if strings.Contains(path.Base(name), ".new") || strings.Contains(path.Base(name), ".json-") {
			env.t.Errorf("a temporary file is left: %s", name)
		}
	}
	for _, dir := range []string{stateDir + "/keylime", "/run/omen-agent/keylime"} {
		entries, err := env.host.ReadDir(dir)
		must.OK(env.t, err)
		generations := 0
		for _, entry := range entries {
			if strings.HasPrefix(entry.Name(), "gen-") || strings.HasPrefix(entry.Name(), "refused-") {
				generations++
			}
		}
		// At most four generations may exist: the current, previous, original and rejected ones.
		if generations > 4 {
			env.t.Errorf("%d sets are left in %s: %v", generations, dir, entries)
		}
	}
	served, err := env.scenario.Network.ServedCertificate(ctx, env.host.IP+":9002")
	must.OK(env.t, err)
	installed, err := env.host.InstalledCertificate("agent")
	must.OK(env.t, err)
	if !served.Equal(installed) {
		env.t.Error("the served certificate differs from the installed certificate")
	}
}
