// SPDX-License-Identifier: Apache-2.0

// Package sleep provides a pause that a context can end.
package sleep

import (
	"context"
	"time"
)

// For waits for d, or until ctx is done. It returns false if ctx is done.
func For(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
