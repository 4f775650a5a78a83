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
	"funlab.casa/omen/internal/util/sleep"
)

// The delay between attempts to write the fleet lock, and the timeout of each attempt.
const (
	lockRetryInterval = time.Second
	lockWriteTimeout  = 30 * time.Second
)

// lease is the state of the fleet lock while this process holds it.
type lease struct {
	client *Client
	ttl    time.Duration // how long each write extends the lock

	mu                sync.Mutex // serializes keepAlive and [Client.PublishDocument]
	revision          int64      // revision to send with the next write
	revisionUncertain bool       // an unanswered write may have changed the revision
	expiry            time.Time
}

// RunLocked acquires the fleet lock, provided that the fleet is still at the given revision, and
// calls work. It releases the lock afterwards, even after an interruption. The client that is
// passed to work stops if the lock cannot be extended. If the process is killed, the lock expires
// after ttl.
func (c *Client) RunLocked(revision int64, ttl time.Duration, work func(*Client) error) error {
	l := &lease{client: c, ttl: ttl, revision: revision}
	if err := l.write(c.Child(), Fields{"done": false}); err != nil {
		if statusCode(err) == http.StatusBadRequest && strings.Contains(err.Error(), " the fleet ") {
			return LockContentionError{err}
		}
		return err
	}
	workClient := c.Child()
	workClient.lease = l
	keepAliveCtx, stop := context.WithCancel(c.ctx)
	var wg sync.WaitGroup
	wg.Go(func() { workClient.WithErrorPrefix("lost the fleet lock").Fail(l.keepAlive(keepAliveCtx)) })
	err := work(workClient)
	stop()
	wg.Wait()
	// Release the lock whether or not the work has succeeded.
	releaseErr := l.writeWithRetry(c.ctx, min(time.Until(l.expiry), dial.RetryWindow), true)
	return errors.Join(err, releaseErr)
}

// keepAlive extends the lock periodically until ctx is done. If that keeps failing, it returns an
// error before the lock expires and another operator can acquire it.
func (l *lease) keepAlive(ctx context.Context) (err error) {
	for err == nil && sleep.For(ctx, l.remaining()-l.ttl*2/3) {
		err = l.writeWithRetry(ctx, l.remaining()-l.ttl/10, false)
	}
	return err
}

func (l *lease) remaining() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Until(l.expiry)
}

// PublishDocument stores a join document and makes it the current one. It must be called on the
// client that [Client.RunLocked] passes to work. Earlier documents are kept, so that join commands
// printed earlier still work.
func (c *Client) PublishDocument(document []byte) {
	c.Apply(Write(c.AuthPath+"/join-document", Fields{"document": string(document)}))
	c.lease.mu.Lock()
	defer c.lease.mu.Unlock()
	if c.Err() == nil {
		c.Fail(c.lease.write(c, Fields{"join_document": joindoc.Digest(document)}))
	}
}

// writeWithRetry writes the lock, and retries until the timeout while the outcome of the write is
// uncertain. If ctx is canceled, it finishes the current attempt but does not start another.
func (l *lease) writeWithRetry(ctx context.Context, timeout time.Duration, done bool) error {
	deadline := time.Now().Add(timeout)
	for {
		attempt, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), min(time.Until(deadline), lockWriteTimeout),
			requestError("write", l.client.fleetPath(), context.DeadlineExceeded))
		l.mu.Lock()
		err := l.write(l.client.WithContext(attempt), Fields{"done": done})
		uncertain := l.revisionUncertain
		l.mu.Unlock()
		cancel()
		if !uncertain || time.Until(deadline) < lockRetryInterval || !sleep.For(ctx, lockRetryInterval) {
			return err
		}
	}
}

// write acquires or extends the lock, or releases it if fields has "done" set to true.
func (l *lease) write(c *Client, fields Fields) error {
	if l.revisionUncertain {
		l.refreshRevision(c)
	}
	start := time.Now()
	fields["revision"] = l.revision
	fields["busy"] = int64(l.ttl / time.Second)
	response := c.Apply(Write(c.fleetPath(), fields))
	next := decode[*int64](c, c.fleetPath(), response["revision"])
	if next == nil {
		c.Failf("", "%s returned no revision", c.fleetPath())
		l.revisionUncertain = l.revisionUncertain || isTemporary(c.Err())
		return c.Err()
	}
	l.revision = *next
	l.expiry = start.Add(l.ttl)
	l.revisionUncertain = false
	return nil
}

// refreshRevision reads the lock's revision again after a write that may or may not have succeeded.
// While the lock is held, OpenBao reports the previous revision, so refreshRevision adds one. Only
// this process can have changed the revision during its lease.
//
// It fails once the lease has expired, because another operator may hold the lock by then, and a
// write would take it from them.
func (l *lease) refreshRevision(c *Client) {
	switch lock := c.FleetLock(); {
	case lock == nil || !time.Now().Before(l.expiry):
		c.Failf("", "OpenBao did not respond before the lock expired")
	case lock.BusyUntil != "":
		l.revision = lock.Revision + 1
	default:
		l.revision = lock.Revision
	}
}

// LockContentionError means that another operator holds the fleet lock, or has held it since the
// revision was read.
type LockContentionError struct{ error }

// Unwrap returns the error response from OpenBao.
func (e LockContentionError) Unwrap() error { return e.error }
