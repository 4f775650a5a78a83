// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"context"
	"errors"
	"io"
	"time"
)

// reply is what became of one of several.
type reply[T any] struct {
	value T
	err   error
}

// First asks several in turn and returns the first result. The next is asked when the one
// before has failed, or beside it when that takes longer than patience. Without any result the
// error has all causes.
func First[A, T any](ctx context.Context, all []A, patience time.Duration, ask func(context.Context, A) (T, error)) (result T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	replies := make(chan reply[T], len(all))
	asked, answered := 0, 0
	defer func() { go discard(replies, asked-answered) }()
	for answered < len(all) {
		var next <-chan time.Time
		if asked < len(all) {
			go func(one A) {
				value, err := ask(ctx, one)
				replies <- reply[T]{value, err}
			}(all[asked])
			asked++
			next = time.After(patience)
		}
		select {
		case r := <-replies:
			answered++
			if r.err == nil {
				return r.value, nil
			}
			err = errors.Join(err, r.err)
		case <-next:
		}
	}
	return result, err
}

// discard closes what comes after the first result.
func discard[T any](replies <-chan reply[T], left int) {
	for range left {
		if late, closes := any((<-replies).value).(io.Closer); closes {
			_ = late.Close()
		}
	}
}
