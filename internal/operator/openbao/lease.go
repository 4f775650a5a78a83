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
	tryEvery = time.Second
	tryFor   = 30 * time.Second
)

// lease is the fleet's lock while this program holds it.
type lease struct {
	client *Client
	length time.Duration // how long each write keeps others out

	writing  sync.Mutex // the prolonger and [Client.Publish] take turns
	revision int64      // for the next write
	unsure   bool       // a write without an answer may have changed the revision
	ends     time.Time
}

// Locked takes the fleet's lock if the fleet is still at revision, calls work, and releases the
// lock, also after an interruption. The client of work stops if the lock cannot be prolonged.
// The lock of a program that was killed ends after length.
func (c *Client) Locked(revision int64, length time.Duration, work func(*Client) error) error {
	l := &lease{client: c, length: length, revision: revision}
	if err := l.write(c.Try(), Fields{"done": false}); status(err) == http.StatusBadRequest && strings.Contains(err.Error(), " the fleet ") {
		return ContendedError{err}
	} else if err != nil {
		return err
	}
	working := c.Try()
	working.lease = l
	prolonging, stop := context.WithCancel(c.ctx)
	var prolonger sync.WaitGroup
	prolonger.Go(func() { working.To("lost the lock of the fleet").Fail(l.prolong(prolonging)) })
	err := work(working)
	stop()
	prolonger.Wait()
	// The lock is released whether or not the work has succeeded.
	releaseErr := l.insist(c.ctx, min(time.Until(l.ends), dial.Away), true)
	return errors.Join(err, releaseErr)
}

// prolong keeps the lock until the context ends. It gives up before others may take the lock.
func (l *lease) prolong(ctx context.Context) (err error) {
	for err == nil && Sleep(ctx, l.left()-l.length*2/3) {
		err = l.insist(ctx, l.left()-l.length/10, false)
	}
	return err
}

func (l *lease) left() time.Duration {
	l.writing.Lock()
	defer l.writing.Unlock()
	return time.Until(l.ends)
}

// Publish stores a join document and makes it the current one. The client must be that of the work
// in [Client.Locked]. Earlier documents stay, so that printed lines still work.
func (c *Client) Publish(document []byte) {
	c.Make(Write(c.Auth+"/join-document", Fields{"document": string(document)}))
	c.lease.writing.Lock()
	defer c.lease.writing.Unlock()
	if c.Err() == nil {
		c.Fail(c.lease.write(c, Fields{"join_document": joindoc.Digest(document)}))
	}
}

// insist repeats a write for some time while OpenBao does not answer. When the context ends, it
// waits for the current write and begins no other.
func (l *lease) insist(ctx context.Context, limit time.Duration, done bool) error {
	for until := time.Now().Add(limit); ; {
		attempt, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), min(time.Until(until), tryFor),
			failed("write", l.client.fleetPath(), context.DeadlineExceeded))
		l.writing.Lock()
		err := l.write(l.client.With(attempt), Fields{"done": done})
		unsure := l.unsure
		l.writing.Unlock()
		cancel()
		if !unsure || time.Until(until) < tryEvery || !Sleep(ctx, tryEvery) {
			return err
		}
	}
}

// write takes or prolongs the lock, or releases it if the fields say that the work is done.
func (l *lease) write(c *Client, fields Fields) error {
	if l.unsure {
		l.recall(c)
	}
	began := time.Now()
	fields["revision"], fields["busy"] = l.revision, int64(l.length/time.Second)
	answer := c.Make(Write(c.fleetPath(), fields))
	next := decode[*int64](c, c.fleetPath(), answer["revision"])
	if next == nil {
		c.Failf("", "%s returned no revision", c.fleetPath())
		l.unsure = l.unsure || temporary(c.Err())
		return c.Err()
	}
	l.revision, l.ends, l.unsure = *next, began.Add(l.length), false
	return nil
}

// recall reads the revision. While the lock lasts OpenBao shows the one before, and only we can
// have changed it. Later it may belong to another operator, who would lose the lock by our write.
func (l *lease) recall(c *Client) {
	switch lock := c.Lock(); {
	case lock == nil || !time.Now().Before(l.ends):
		c.Failf("", "OpenBao did not answer until the lock ended")
	case lock.BusyUntil != "":
		l.revision = lock.Revision + 1
	default:
		l.revision = lock.Revision
	}
}

// Sleep waits, and reports whether the context is still alive.
func Sleep(ctx context.Context, length time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(length):
	}
	return ctx.Err() == nil
}

// ContendedError means that another operator holds the lock, or had it since the revision was read.
type ContendedError struct{ error }

// Unwrap returns OpenBao's answer.
func (e ContendedError) Unwrap() error { return e.error }
