// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/dial"
)

// A write of the lock is repeated this often, and may take this long each time.
const (
	lockRetryInterval = time.Second
	lockWriteTimeout  = 30 * time.Second
)

// lease is the fleet's lock while this program holds it.
type lease struct {
	client *Client
	ttl    time.Duration // how long each write keeps others out

	mu                sync.Mutex // the prolonger and [Client.Publish] take turns
	revision          int64      // for the next write
	revisionUncertain bool       // a write without an answer may have changed the revision
	expiry            time.Time
}

// Locked takes the fleet's lock if the fleet is still at revision, calls work, and releases the
// lock, also after an interruption. The client of work stops if the lock cannot be prolonged.
// The lock of a program that was killed ends after length.
func (c *Client) Locked(revision int64, ttl time.Duration, work func(*Client) error) error {
	l := &lease{client: c, ttl: ttl, revision: revision}
	if err := l.write(c.Try(), Fields{"done": false}); statusCode(err) == http.StatusBadRequest && strings.Contains(err.Error(), " the fleet ") {
		return ContendedError{err}
	} else if err != nil {
		return err
	}
	workClient := c.Try()
	workClient.lease = l
	keepAliveCtx, stop := context.WithCancel(c.ctx)
	var wg sync.WaitGroup
	wg.Go(func() { workClient.To("lost the lock of the fleet").Fail(l.keepAlive(keepAliveCtx)) })
	err := work(workClient)
	stop()
	wg.Wait()
	// The lock is released whether or not the work has succeeded.
	releaseErr := l.writeWithRetry(c.ctx, min(time.Until(l.expiry), dial.Away), true)
	return errors.Join(err, releaseErr)
}

// keepAlive keeps the lock until the context ends. It gives up before others may take the lock.
func (l *lease) keepAlive(ctx context.Context) (err error) {
	for err == nil && Sleep(ctx, l.remaining()-l.ttl*2/3) {
		err = l.writeWithRetry(ctx, l.remaining()-l.ttl/10, false)
	}
	return err
}

func (l *lease) remaining() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Until(l.expiry)
}

// Publish stores a join document and makes it the current one. The client must be that of the work
// in [Client.Locked]. Earlier documents stay, so that printed lines still work.
func (c *Client) Publish(document []byte) {
	c.Make(Write(c.Auth+"/join-document", Fields{"document": string(document)}))
	c.lease.mu.Lock()
	defer c.lease.mu.Unlock()
	if c.Err() == nil {
		c.Fail(c.lease.write(c, Fields{"join_document": joindoc.Digest(document)}))
	}
}

// writeWithRetry repeats a write for some time while OpenBao does not answer. When the context ends, it
// waits for the current write and begins no other.
func (l *lease) writeWithRetry(ctx context.Context, timeout time.Duration, done bool) error {
	for deadline := time.Now().Add(timeout); ; {
		attempt, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), min(time.Until(deadline), lockWriteTimeout),
			requestError("write", l.client.fleetPath(), context.DeadlineExceeded))
		l.mu.Lock()
		err := l.write(l.client.With(attempt), Fields{"done": done})
		uncertain := l.revisionUncertain
		l.mu.Unlock()
		cancel()
		if !uncertain || time.Until(deadline) < lockRetryInterval || !Sleep(ctx, lockRetryInterval) {
			return err
		}
	}
}

// write takes or prolongs the lock, or releases it if the fields say that the work is done.
func (l *lease) write(c *Client, fields Fields) error {
	if l.revisionUncertain {
		l.refreshRevision(c)
	}
	start := time.Now()
	fields["revision"], fields["busy"] = l.revision, int64(l.ttl/time.Second)
	response := c.Make(Write(c.fleetPath(), fields))
	next := decode[*int64](c, c.fleetPath(), response["revision"])
	if next == nil {
		c.Failf("", "%s returned no revision", c.fleetPath())
		l.revisionUncertain = l.revisionUncertain || isTemporary(c.Err())
		return c.Err()
	}
	l.revision, l.expiry, l.revisionUncertain = *next, start.Add(l.ttl), false
	return nil
}

// refreshRevision reads the revision. While the lock lasts OpenBao shows the one before, and only we can
// have changed it. Later it may belong to another operator, who would lose the lock by our write.
func (l *lease) refreshRevision(c *Client) {
	switch lock := c.Lock(); {
	case lock == nil || !time.Now().Before(l.expiry):
		c.Failf("", "OpenBao did not answer until the lock ended")
	case lock.BusyUntil != "":
		l.revision = lock.Revision + 1
	default:
		l.revision = lock.Revision
	}
}

// Sleep waits, and reports whether the context is still alive.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// ContendedError means that another operator holds the lock, or had it since the revision was read.
type ContendedError struct{ error }

// Unwrap returns OpenBao's answer.
func (e ContendedError) Unwrap() error { return e.error }
