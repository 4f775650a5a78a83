// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestJobAndStartTimeouts(t *testing.T) {
	got := jobTimeout(map[string]any{"TimeoutStartUSec": uint64(600_000_000), "TimeoutStopUSec": uint64(math.MaxUint64)})
	if want := 10*time.Minute + infiniteTimeoutCap + jobSlack; got != want {
		t.Errorf("%v, not %v", got, want)
	}
	if got := StartTimeout(t.Context(), Untouched{}); got != minStartTimeout {
		t.Errorf("without a unit: %s", got)
	}
}

// The caller's deadline must not end the wait for a job, but canceling the context must.
func TestJobWaitIgnoresContextDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		deadlineCtx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		ctx, release := withoutDeadline(deadlineCtx)
		defer release()
		done := make(chan string, 1)
		time.AfterFunc(time.Minute, func() { done <- "done" })
		if result, err := (&Unit{}).awaitResult(ctx, 2*time.Minute, done); result != "done" || err != nil {
			t.Errorf("%q, %v", result, err)
		}

		cancelableCtx, cancelWait := context.WithCancel(t.Context())
		ctx, release = withoutDeadline(cancelableCtx)
		defer release()
		time.AfterFunc(time.Minute, cancelWait)
		if _, err := (&Unit{}).awaitResult(ctx, 2*time.Minute, done); !errors.Is(err, context.Canceled) {
			t.Errorf("canceled: %v", err)
		}
	})
}

func TestAwaitReportsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reported []time.Duration
		ctx := WithProgress(t.Context(), func(name string, waited time.Duration) {
			if name != "a program" {
				t.Errorf("waits for %q", name)
			}
			reported = append(reported, waited)
		})
		c := Untouched{What: "a program"}
		wait := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
		if err := Await(ctx, c, wait); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		if want := []time.Duration{ProgressInterval, 2 * ProgressInterval, 3 * ProgressInterval, 4 * ProgressInterval, 5 * ProgressInterval}; !slices.Equal(reported, want) {
			t.Errorf("progress was reported after %v", reported)
		}
		if err := Await(t.Context(), c, func(context.Context) error { return nil }); err != nil {
			t.Error(err)
		}
	})
}
