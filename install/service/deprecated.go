// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"time"
)

// Told is the former name of [ReloadOnly].
//
// Deprecated: Use ReloadOnly.
type Told = ReloadOnly

// Tell is the former name of [ReportProgress].
//
// Deprecated: Use ReportProgress.
func Tell(ctx context.Context, c Controller) (stop func()) {
	return ReportProgress(ctx, c)
}

// TellEvery is the former name of [ProgressInterval].
//
// Deprecated: Use ProgressInterval.
const TellEvery = ProgressInterval

// Waiter is the former name of [ProgressFunc].
//
// Deprecated: Use ProgressFunc.
type Waiter = ProgressFunc

// WithWaiter is the former name of [WithProgress].
//
// Deprecated: Use WithProgress.
func WithWaiter(ctx context.Context, report ProgressFunc) context.Context {
	return WithProgress(ctx, report)
}

// Moment is the former name of [MonotonicTime].
//
// Deprecated: Use MonotonicTime.
type Moment = MonotonicTime

// Patience is the former name of [StartTimeout].
//
// Deprecated: Use StartTimeout.
func Patience(ctx context.Context, c Controller) time.Duration {
	return StartTimeout(ctx, c)
}

// ReadAgain is the former name of [DaemonReload].
//
// Deprecated: Use DaemonReload.
func ReadAgain(ctx context.Context) error {
	return DaemonReload(ctx)
}

// Masked is the former name of [CheckNotMasked].
//
// Deprecated: Use CheckNotMasked.
func Masked(ctx context.Context, c Controller) error {
	return CheckNotMasked(ctx, c)
}

// Reloads is the former name of [CanReload].
//
// Deprecated: Use CanReload.
func Reloads(ctx context.Context, c Controller, reload Reload) bool {
	return CanReload(ctx, c, reload)
}
