// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/svidclient"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) {
	code, done := svidclient.RunIfRequested()
	if !done {
		code, done = testnet.Enter()
	}
	if !done {
		// The tests mostly wait for services, so run more of them in parallel than there are cores.
		if err := flag.Set("test.parallel", "6"); err != nil {
			panic(err)
		}
		code = m.Run()
		if err := sharedEnvCache.close(); err != nil {
			fmt.Fprintln(os.Stderr, "close the shared environment:", err)
			code = max(code, 1)
		}
	}
	os.Exit(code)
}

// sharedEnvCache holds the environment that most tests share. Only one environment can exist at a
// time, because all test networks use the same IP addresses.
var sharedEnvCache envCache

type envCache struct {
	mu  sync.Mutex
	env *testEnv
}

func (c *envCache) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.env == nil {
		return nil
	}
	s := c.env.Env
	c.env = nil
	return s.Close()
}

// A testEnv is a working deployment. The host spire runs OpenBao and Keylime's verifier, registrar
// and tenant, and the host auth runs a Keylime agent, all with mTLS.
//
// Parallel tests must add their own hosts, and must not change the hosts spire and auth, or OpenBao
// settings that affect all hosts. Tests that are not parallel have exclusive use of the
// environment.
type testEnv struct {
	*scenarios.Env
	hostCount atomic.Int32 // number of hosts added by tests
	createdAt time.Time    // time at which setup started
	sinkMu    sync.Mutex   // held by the test that uses the sink role and secret
}

// setupSteps returns the scenario steps that build a testEnv.
func setupSteps() []scenarios.Step { return scenarios.ManualSteps()[:6] }

// testTimeout limits the duration of one test. It allows for a slow, heavily loaded machine.
const testTimeout = 8 * time.Minute

// sharedEnv returns the shared environment, creating it on first use, and a context that expires
// after testTimeout.
func sharedEnv(t *testing.T) (context.Context, *testEnv) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	sharedEnvCache.mu.Lock()
	defer sharedEnvCache.mu.Unlock()
	if sharedEnvCache.env == nil {
		env := &testEnv{Env: &scenarios.Env{}, createdAt: time.Now()}
		for _, step := range setupSteps() {
			if _, err := step.Run(ctx, env.Env); err != nil {
				t.Fatalf("%s: %v\n%s", step.Name, err, recentLogs(env.Env))
			}
		}
		sharedEnvCache.env = env
	}
	env := sharedEnvCache.env
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(recentLogs(env.Env))
		}
	})
	return ctx, env
}

func recentLogs(s *scenarios.Env) string {
	if s.Network == nil {
		return ""
	}
	return s.Network.TailLogs(15)
}

// runStep runs one scenario step as a subtest. If the step fails, it also stops the parent test.
func runStep(ctx context.Context, t *testing.T, s *scenarios.Env, step scenarios.Step) {
	t.Helper()
	ok := t.Run(step.Name, func(t *testing.T) {
		summary, err := step.Run(ctx, s)
		if err != nil {
			t.Fatal(err)
		}
		t.Log(summary)
	})
	if !ok {
		t.FailNow()
	}
}
