// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"container/list"
	"context"
	"sync"
)

// maxConcurrentLogins is how many hosts' requests are worked on at once. After a power cut
// ten thousand come together; the others wait in the order in which they came.
const maxConcurrentLogins = 64

// maxConsecutiveLogins is how many waiting logins go before a challenge that waits too. A
// challenge that is answered is good for a minute: what has begun is finished
// first, and a crowd of logins keeps no challenge waiting for ever.
const maxConsecutiveLogins = 3

// limiter bounds what is worked on at once. Who waits and gives up has cost
// nothing.
type limiter struct {
	mu                 sync.Mutex
	free               int
	logins, challenges list.List // of chan struct{}, closed when its place is there
	consecutiveLogins  int       // logins that went before a challenge
}

// acquire waits for a place. leave gives it to the next one.
func (l *limiter) acquire(ctx context.Context, isLogin bool) (release func(), err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	if l.free > 0 {
		l.free--
		l.mu.Unlock()
		return l.release, nil
	}
	queue := &l.challenges
	if isLogin {
		queue = &l.logins
	}
	ready := make(chan struct{})
	waiter := queue.PushBack(ready)
	l.mu.Unlock()
	select {
	case <-ready:
		return l.release, nil
	case <-ctx.Done():
		l.cancelWait(queue, waiter)
		return nil, ctx.Err()
	}
}

func (l *limiter) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.grantNext()
}

// grantNext gives a place that became free to who is next.
func (l *limiter) grantNext() {
	queue := &l.challenges
	if l.logins.Len() > 0 && (l.consecutiveLogins < maxConsecutiveLogins || l.challenges.Len() == 0) {
		queue, l.consecutiveLogins = &l.logins, l.consecutiveLogins+1
	} else {
		l.consecutiveLogins = 0
	}
	if queue.Len() == 0 {
		l.free++
		return
	}
	close(queue.Remove(queue.Front()).(chan struct{}))
}

// cancelWait takes one who does not wait any more out of the line, or passes on the
// place that he was given in that moment.
func (l *limiter) cancelWait(queue *list.List, waiter *list.Element) {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-waiter.Value.(chan struct{}):
		l.grantNext()
	default:
		queue.Remove(waiter)
	}
}
