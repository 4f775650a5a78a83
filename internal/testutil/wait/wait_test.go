// SPDX-License-Identifier: Apache-2.0

package wait

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

var errNotReady = errors.New("not ready")

func TestPollRetriesUntilSuccess(t *testing.T) {
	attempts := 0
	err := Poll(t.Context(), func(context.Context) error {
		attempts++
		if attempts < 3 {
			return errNotReady
		}
		return nil
	})
	if err != nil || attempts != 3 {
		t.Errorf("got %v after %d attempts, want success after 3", err, attempts)
	}
}

func TestPollReturnsLastErrorAfterDeadline(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	err := Poll(ctx, func(context.Context) error { return errNotReady })
	if !errors.Is(err, errNotReady) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want the attempt's error and the deadline", err)
	}
}

func TestPollStopsWhenProcessExits(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	attempts := 0
	err := Poll(ctx, func(context.Context) error {
		attempts++
		return fmt.Errorf("server: %w", ErrExited)
	})
	if !errors.Is(err, ErrExited) || attempts != 1 {
		t.Errorf("got %v after %d attempts, want ErrExited after 1", err, attempts)
	}
}

func TestNextSecondReturnsInLaterSecond(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	before := time.Now().Unix()
	err := NextSecond(ctx)
	if after := time.Now().Unix(); err != nil || after <= before {
		t.Errorf("got %v in second %d, want success after second %d", err, after, before)
	}
}
