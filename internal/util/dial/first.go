// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"context"
	"errors"
	"io"
	"time"
)

// attemptResult is what became of one of several.
type attemptResult[T any] struct {
	value T
	err   error
}

// First asks several in turn and returns the first result. The next is asked when the one
// before has failed, or beside it when that takes longer than patience. Without any result the
// error has all causes.
func First[A, T any](ctx context.Context, candidates []A, hedgeDelay time.Duration, attempt func(context.Context, A) (T, error)) (result T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan attemptResult[T], len(candidates))
	started, finished := 0, 0
	defer func() { go closeLateResults(results, started-finished) }()
	for finished < len(candidates) {
		var hedgeTimer <-chan time.Time
		if started < len(candidates) {
			go func(candidate A) {
				value, err := attempt(ctx, candidate)
				results <- attemptResult[T]{value, err}
			}(candidates[started])
			started++
			hedgeTimer = time.After(hedgeDelay)
		}
		select {
		case r := <-results:
			finished++
			if r.err == nil {
				return r.value, nil
			}
			err = errors.Join(err, r.err)
		case <-hedgeTimer:
		}
	}
	return result, err
}

// closeLateResults closes what comes after the first result.
func closeLateResults[T any](results <-chan attemptResult[T], pending int) {
	for range pending {
		if closer, ok := any((<-results).value).(io.Closer); ok {
			_ = closer.Close()
		}
	}
}
