// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"container/list"
	"context"
	"net/http"
	"sync"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/overload"
)

// maxConcurrentLogins is the number of challenge and login requests that are processed at once.
// Further requests wait in FIFO order. After a power outage, ten thousand requests can arrive
// together.
const maxConcurrentLogins = 64

// maxConsecutiveLogins is the number of queued logins that are served ahead of a queued challenge
// request. Logins have priority because their challenges expire after a minute. The limit keeps a
// flood of logins from starving challenge requests.
const maxConsecutiveLogins = 3

// limiter bounds the number of concurrent requests. A request that is canceled while queued
// consumes no slot.
type limiter struct {
	mu        sync.Mutex
	freeSlots int
	// Each queue holds one chan struct{} per waiter, which is closed to grant a slot.
	logins, challenges list.List
	consecutiveLogins  int // logins served since the last challenge
}

// acquire waits for a free slot or until ctx is done. The caller must call release to free the
// slot.
func (l *limiter) acquire(ctx context.Context, isLogin bool) (release func(), err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	if l.freeSlots > 0 {
		l.freeSlots--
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

// grantNext passes a freed slot to the next waiter, if there is one. l.mu must be held.
func (l *limiter) grantNext() {
	queue := &l.challenges
	if l.logins.Len() > 0 && (l.consecutiveLogins < maxConsecutiveLogins || l.challenges.Len() == 0) {
		queue = &l.logins
		l.consecutiveLogins++
	} else {
		l.consecutiveLogins = 0
	}
	if queue.Len() == 0 {
		l.freeSlots++
		return
	}
	close(queue.Remove(queue.Front()).(chan struct{}))
}

// cancelWait removes a canceled waiter from its queue. If the waiter was granted a slot in the
// meantime, the slot is passed on.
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

// waitForSlot queues a challenge or login request, and returns errors in the form that the client
// gets. It defers a challenge request that has waited too long or would add to a backlog, but never
// a login.
//
// Only requests in progress hold a slot, so unanswered challenges delay no other host.
func (b *backend) waitForSlot(ctx context.Context, req *logical.Request) (release func(), err error) {
	if req.Operation == logical.ResolveRoleOperation { // needs neither storage nor cryptography
		return func() {}, nil
	}
	isLogin := req.Path == loginPath
	queueCtx := ctx
	if !isLogin {
		if b.backlog.hasBacklog(b.challenges.now()) {
			return nil, b.deferChallenge()
		}
		var cancel context.CancelFunc
		queueCtx, cancel = context.WithTimeout(ctx, overload.MaxWait)
		defer cancel()
	}
	release, err = b.loginLimiter.acquire(queueCtx, isLogin)
	switch {
	case err == nil:
		return release, nil
	case ctx.Err() != nil:
		return nil, b.clientError(req, err)
	default:
		return nil, b.deferChallenge()
	}
}

func (b *backend) deferChallenge() error {
	b.stats.countDeferral()
	return logical.CodedError(http.StatusTooManyRequests, overload.Message)
}
