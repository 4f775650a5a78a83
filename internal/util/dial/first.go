// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"context"
	"errors"
	"io"
	"time"
)

// attemptResult is the outcome of one attempt in [FirstSuccess].
type attemptResult[T any] struct {
	value T
	err   error
}

// FirstSuccess calls attempt for each candidate in order, and returns the first successful result.
// The next attempt starts as soon as an attempt fails. If the latest attempt is still running after
// hedgeDelay, the next attempt starts concurrently. If all attempts fail, FirstSuccess returns
// their joined errors.
func FirstSuccess[A, T any](ctx context.Context, candidates []A, hedgeDelay time.Duration, attempt func(context.Context, A) (T, error)) (result T, err error) {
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

// closeLateResults waits for the pending attempts, and closes each result that implements
// io.Closer.
func closeLateResults[T any](results <-chan attemptResult[T], pending int) {
	for range pending {
		if closer, ok := any((<-results).value).(io.Closer); ok {
			_ = closer.Close()
		}
	}
}
