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
		if err := common.close(); err != nil {
			fmt.Fprintln(os.Stderr, "close the shared world:", err)
			code = max(code, 1)
		}
	}
	os.Exit(code)
}

// common is the world that tests share: all worlds have the same addresses, so
// there is one at a time.
var common keeper

type keeper struct {
	mu  sync.Mutex
	lab *lab
}

func (k *keeper) close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.lab == nil {
		return nil
	}
	s := k.lab.Story
	k.lab = nil
	return s.Close()
}

// A lab is a world in which the story has come to its working state: OpenBao,
// verifier, registrar and tenant on spire, an agent on auth, all with mTLS. Tests
// that run in parallel leave these two and what all hosts have in OpenBao as they are,
// and add hosts of their own. The others have the lab for themselves.
type lab struct {
	*scenarios.Story
	hosts atomic.Int32 // added so far
	born  time.Time    // nothing in it is older
	sinks sync.Mutex   // one test at a time has the role and the secret of sinks
}

// prepared are the steps of the story that make the lab.
func prepared() []scenarios.Step { return scenarios.Steps()[:6] }

// patience is how long a test may take on a slow and busy machine.
const patience = 8 * time.Minute

// shared is the shared lab, made by the first test that asks.
func shared(t *testing.T) (context.Context, *lab) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	common.mu.Lock()
	defer common.mu.Unlock()
	if common.lab == nil {
		l := &lab{Story: &scenarios.Story{}, born: time.Now()}
		for _, step := range prepared() {
			if _, err := step.Run(ctx, l.Story); err != nil {
				t.Fatalf("%s: %v\n%s", step.Name, err, logs(l.Story))
			}
		}
		common.lab = l
	}
	l := common.lab
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(logs(l.Story))
		}
	})
	return ctx, l
}

func logs(s *scenarios.Story) string {
	if s.World == nil {
		return ""
	}
	return s.World.Logs(15)
}

// play runs one step of a story as a subtest; the test ends with the first that
// goes wrong.
func play(ctx context.Context, t *testing.T, s *scenarios.Story, step scenarios.Step) {
	t.Helper()
	ok := t.Run(step.Name, func(t *testing.T) {
		told, err := step.Run(ctx, s)
		if err != nil {
			t.Fatal(err)
		}
		t.Log(told)
	})
	if !ok {
		t.FailNow()
	}
}
