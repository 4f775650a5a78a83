// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"io"
	"testing"
	"time"
)

// runSteps runs steps in a new environment, which is closed when the test ends.
// Their output goes to the test's log, and to any further writers.
func runSteps(t *testing.T, steps []Step, outputs ...io.Writer) *Env {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute) // emulated programs need ten on a busy machine
	env := &Env{}
	t.Cleanup(func() {
		cancel()
		if err := env.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := env.RunSteps(ctx, io.MultiWriter(append(outputs, t.Output())...), steps); err != nil {
		t.Fatalf("%v\n%s", err, env.Network.TailLogs(20))
	}
	return env
}

func TestRunStepsStopsAtFirstError(t *testing.T) {
	ranSecondStep := false
	err := (&Env{}).RunSteps(t.Context(), io.Discard, []Step{
		{"fails", func(context.Context, *Env) (string, error) { return "", context.Canceled }},
		{"after", func(context.Context, *Env) (string, error) { ranSecondStep = true; return "", nil }},
	})
	if err == nil || ranSecondStep {
		t.Errorf("RunSteps continued after an error (%v)", err)
	}
}
