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
	code, done := svidclient.Play()
	if !done {
		code, done = testnet.Enter()
	}
	if !done {
		// Tests wait for services most of the time: more of them than there are cores.
		if err := flag.Set("test.parallel", "6"); err != nil {
			panic(err)
		}
		code = m.Run()
		if err := sharedEnvCache.close(); err != nil {
			fmt.Fprintln(os.Stderr, "close the shared world:", err)
			code = max(code, 1)
		}
	}
	os.Exit(code)
}

// sharedEnvCache is the world that tests share: all worlds have the same addresses, so
// there is one at a time.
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
	s := c.env.Story
	c.env = nil
	return s.Close()
}

// A testEnv is a world in which the story has come to its working state: OpenBao,
// verifier, registrar and tenant on spire, an agent on auth, all with mTLS. Tests
// that run in parallel leave these two and what all hosts have in OpenBao as they are,
// and add hosts of their own. The others have the lab for themselves.
type testEnv struct {
	*scenarios.Story
	hostCount atomic.Int32 // added so far
	createdAt time.Time    // nothing in it is older
	sinkMu    sync.Mutex   // one test at a time has the role and the secret of sinks
}

// setupSteps are the steps of the story that make the lab.
func setupSteps() []scenarios.Step { return scenarios.Steps()[:6] }

// testTimeout is how long a test may take on a slow and busy machine.
const testTimeout = 8 * time.Minute

// sharedEnv is the shared lab, made by the first test that asks.
func sharedEnv(t *testing.T) (context.Context, *testEnv) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	sharedEnvCache.mu.Lock()
	defer sharedEnvCache.mu.Unlock()
	if sharedEnvCache.env == nil {
		env := &testEnv{Story: &scenarios.Story{}, createdAt: time.Now()}
		for _, step := range setupSteps() {
			if _, err := step.Run(ctx, env.Story); err != nil {
				t.Fatalf("%s: %v\n%s", step.Name, err, recentLogs(env.Story))
			}
		}
		sharedEnvCache.env = env
	}
	env := sharedEnvCache.env
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(recentLogs(env.Story))
		}
	})
	return ctx, env
}

func recentLogs(s *scenarios.Story) string {
	if s.World == nil {
		return ""
	}
	return s.World.Logs(15)
}

// runStep runs one step of a story as a subtest; the test ends with the first that
// goes wrong.
func runStep(ctx context.Context, t *testing.T, s *scenarios.Story, step scenarios.Step) {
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
