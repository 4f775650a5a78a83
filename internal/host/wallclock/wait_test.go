// SPDX-License-Identifier: Apache-2.0

package wallclock

import (
	"context"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/testenv"
)

func TestWaitUntilDoesNotReturnEarly(t *testing.T) {
	for _, wait := range []time.Duration{-time.Hour, 0, 50 * time.Millisecond} {
		until := time.Now().Add(wait)
		clockChanged, err := WaitUntil(t.Context(), until)
		if now := time.Now(); clockChanged || err != nil || now.Round(0).Before(until.Round(0)) {
			t.Errorf("%s: at %v of %v, clock set: %v, %v", wait, now, until, clockChanged, err)
		}
	}
	if _, err := WaitUntil(t.Context(), time.Time{}); err != nil {
		t.Errorf("long ago: %v", err)
	}
}

func TestWaitUntilReturnsOnCancel(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(20*time.Millisecond, cancel)
	if clockChanged, err := WaitUntil(ctx, time.Now().Add(time.Hour)); clockChanged || err != nil {
		t.Errorf("clock set: %v, %v", clockChanged, err)
	}
	if clockChanged, err := WaitUntil(ctx, time.Now().Add(time.Hour)); clockChanged || err != nil {
		t.Errorf("again: clock set: %v, %v", clockChanged, err)
	}
}

// The test sets the clock to its current value, which the kernel reports like any other change.
func TestWaitUntilDetectsClockChange(t *testing.T) {
	testenv.Require(t, testenv.Root())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	done := make(chan struct{})
	go func() {
		for ctx.Err() == nil {
			select {
			case <-done:
				return
			case <-time.After(10 * time.Millisecond):
			}
			var now unix.Timespec
			if unix.ClockGettime(unix.CLOCK_REALTIME, &now) == nil {
				_ = unix.ClockSettime(unix.CLOCK_REALTIME, &now)
			}
		}
	}()
	clockChanged, err := WaitUntil(ctx, time.Now().Add(time.Hour))
	close(done)
	if !clockChanged || err != nil {
		t.Errorf("clock set: %v, %v, %v", clockChanged, err, ctx.Err())
	}
}

func TestWaitUntilDoesNotLeakDescriptors(t *testing.T) {
	countFDs := func() int {
		fds, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		return len(fds)
	}
	before := countFDs()
	for range 100 {
		if _, err := WaitUntil(t.Context(), time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	if after := countFDs(); after > before {
		t.Errorf("%d descriptors, %d before", after, before)
	}
}
