// SPDX-License-Identifier: Apache-2.0

// Package wait polls for a condition with a deadline. Tests use [For] and [ForSuccess]. Code that
// returns errors uses [Poll].
package wait

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

// The interval between attempts doubles from minInterval up to maxInterval. Short intervals detect
// quick changes early, and long intervals leave more CPU time to the processes under test.
const (
	minInterval = 10 * time.Millisecond
	maxInterval = 100 * time.Millisecond
)

// StartTimeout limits how long a test waits for a server or container to start. It only catches a
// hang, and must not measure the machine's speed. On two busy cores, Keylime's verifier needs more
// than 30 seconds to create its database.
const StartTimeout = 3 * time.Minute

// ErrExited means that the process under test has exited. [Poll] does not retry after this error.
var ErrExited = errors.New("the process has exited")

// Poll calls attempt until it returns nil or an error that wraps [ErrExited]. If ctx is done first,
// Poll returns an error that wraps both the last attempt's error and the context's error.
func Poll(ctx context.Context, attempt func(context.Context) error) error {
	for interval := minInterval; ; interval = min(2*interval, maxInterval) {
		err := attempt(ctx)
		if err == nil || errors.Is(err, ErrExited) {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w (gave up: %w)", err, ctx.Err())
		case <-time.After(interval):
		}
	}
}

// NextSecond waits until the wall clock shows another second. The plugin stores times in whole
// seconds, so "omen status" counts a login as later than a changed setting only from then on.
func NextSecond(ctx context.Context) error {
	start := time.Now().Unix()
	return Poll(ctx, func(context.Context) error {
		if time.Now().Unix() == start {
			return errors.New("the second has not ended")
		}
		return nil
	})
}

// ForSuccess calls attempt until it returns nil. After the timeout, it fails the test with the last error.
func ForSuccess(t testing.TB, timeout time.Duration, attempt func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := Poll(ctx, attempt); err != nil {
		t.Fatal(err)
	}
}

// For calls condition until it returns true. After the timeout, it fails the test with a message
// that contains description.
func For(t testing.TB, timeout time.Duration, description string, condition func() bool) {
	t.Helper()
	ForSuccess(t, timeout, func(context.Context) error {
		if !condition() {
			return fmt.Errorf("waited %s for: %s", timeout, description)
		}
		return nil
	})
}
